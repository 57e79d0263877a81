"""Webhooks of the kind `stripe` (14.18)."""

from unittest import mock

import pytest

from recovery import InvalidEnvelope, Unavailable
from tests.http.webhooks import github, post, refused, standard, stripe
from tests.plugins.commands import on_sqlite, wait_for

PAID = {"id": "evt_1", "type": "invoice.paid", "pending_webhooks": 2, "data": {"object": {"customer": "Jörg"}}}


def test_14_18_the_secret_must_come_from_stripe(queue):
    """It is never random, nor that of another kind, and an API key in its place is not repeated."""
    github(queue)
    for name, secret in [("new", None), ("pulls", None), ("new", "sk_live_s3cr3t"), ("new", "whsec_"), ("new", 5)]:
        with pytest.raises(InvalidEnvelope) as refusal:
            queue.create_webhook(name, kind="stripe", to="q", secret=secret, replace=True)
        assert refusal.value.field == "secret"
        assert "s3cr3t" not in str(refusal.value)
    assert [hook.kind for hook in queue.webhooks()] == ["github"]
    assert stripe(queue).secret == queue.create_webhook("shop", kind="stripe", to="q", replace=True).secret


def test_14_18_the_body_has_the_id_and_the_name(api, queue):
    """A delivery with a known id is a duplicate. Filters and titles work as they do for other kinds of webhook."""
    hook = stripe(queue, events=["invoice"], fields=["data"], title="{type} {id}")
    status, answer = post(api, hook, PAID)
    task = queue.task(answer["task"])
    assert (status, task.sender, task.message_id, task.title) == (202, "shop", "evt_1", "invoice.paid evt_1")
    assert task.payload == {"event": "invoice.paid", "body": {"data": PAID["data"]}}
    assert post(api, stripe(queue), PAID | {"pending_webhooks": 1}) == (200, answer | {"duplicate": True})
    assert post(api, hook, PAID | {"id": "evt_2"})[0] == 202
    assert post(api, stripe(queue, events=["invoice"]), {"id": "evt_3", "type": "invoiceitem.created"})[1]["ignored"]
    assert (len(queue.tasks()), refused(queue)) == (2, [])


def test_14_18_only_a_right_v1_signature_counts(api, queue, unchanged):
    """One of several is enough. A wrong one changes nothing, and is logged without anything of the body."""
    hook = stripe(queue)
    wrong = ["", "ü", "=,=", "t={at}", "v1={signature}", "t={at},v0={signature}", "t={at},v1=ü", "t={at},v1="]
    wrong += [f"t={time},v1={{signature}}" for time in ("1", "{at}0", "nan", "1e999", "")]
    with unchanged(), mock.patch("recovery.http.routes.webhooks.logger") as logger:
        assert api.page(hook.path, b"{}")[0] == 401
        assert [post(api, hook, PAID, form=form)[0] for form in wrong] == [401] * len(wrong)
    assert logger.warning.call_count == len(wrong)
    assert not any(text in str(logger.mock_calls) for text in ("evt_1", "s3cr3t"))
    assert post(api, hook, PAID, form="t={at},v1=00,v1={signature},v0=00")[0] == 202


@on_sqlite
def test_14_18_a_signature_from_stripes_library_verifies(api, queue):
    """stripe-python made this header. It is old, so only its time is refused."""
    header = {"Stripe-Signature": "t=1700000000,v1=aabc64c88c05a7b65c4a1a4d6962c5f448fec5f45921fb582b874ff4e4416d29"}
    status, answer = post(api, stripe(queue), b'{"id": "evt_1"}', **header)
    assert (status, answer["detail"].startswith("The signature is valid"), refused(queue)) == (401, True, ["evt_1"])


@on_sqlite
def test_14_2_a_signature_of_another_kind_names_that_kind(api, queue):
    hooks = github(queue), standard(queue), stripe(queue)
    for hook in hooks:
        for sender in hooks:
            if sender is not hook:
                status, answer = post(api, mock.Mock(kind=sender.kind, secret=sender.secret, path=hook.path))
                assert (status, answer["detail"].endswith(f"--kind {sender.kind}.")) == (401, True)


def test_14_18_a_refusal_is_recorded_under_the_id_in_the_body(api, queue):
    """Without a readable id it is recorded under an empty one."""
    hook = stripe(queue, rate="1/day")
    for body, status in [(b"{", 400), ([], 422), ({"id": 7}, 422), ({"id": "x" * 129}, 422), (b" " * 5_000_000, 413)]:
        assert (post(api, hook, body)[0], refused(queue)) == (status, [""])
    for name, minutes in (("late", 6), ("early", -6)):
        assert post(api, hook, {"id": name}, age_minutes=minutes)[0] == 401
    assert [post(api, hook, {"id": name})[0] for name in ("late", "more")] == [202, 429]
    assert post(api, hook, {"id": "late"}, age_minutes=6)[0] == 401
    assert refused(queue) == ["", "early", "more"]


@pytest.mark.slow
@on_sqlite
def test_14_18_a_refusal_during_an_outage_has_its_id(api, queue):
    hook = stripe(queue)
    post(api, hook, PAID)
    with mock.patch.object(api.queue._runner, "_run_once", side_effect=Unavailable):
        assert post(api, hook, {"id": "lost"})[0] == 503
    wait_for(lambda: refused(queue))
    assert refused(queue) == ["lost"]


@on_sqlite
def test_the_command_needs_the_secret_and_does_not_print_it(command):
    create = ("webhook", "create", "shop", "--kind", "stripe", "--to", "orders")
    refusal = command.run(*create)
    assert refusal.code == 2
    assert "--secret-file" in refusal.err
    assert command.run(*create, "--secret-file", "-", stdin="whsec_s3cr3t\n").out == "Path:    /hooks/shop\n"


def test_14_18_a_field_can_name_an_item_of_a_list(api, queue):
    body = PAID | {"lines": [{"price": "pro", "note": "a"}, {"price": "free"}]}
    _, answer = post(api, stripe(queue, fields=["lines.0.price"]), body)
    assert queue.task(answer["task"]).payload["body"] == {"lines": [{"price": "pro"}, {}]}
