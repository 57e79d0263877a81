"""Arguments that are stored encrypted (clause 4.48)."""

import base64
import copy
from dataclasses import dataclass
from datetime import datetime
from decimal import Decimal
from pathlib import Path
from typing import Annotated, Any
from urllib.parse import urlencode
from zoneinfo import ZoneInfo

import pytest
import sentry_sdk
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives.ciphers.aead import AESSIV
from pydantic import AfterValidator, BaseModel, Field, SecretStr, field_serializer

from recovery import App, InvalidEnvelope, Misconfigured, NextChunk, Postponed, handlers
from recovery.integrations.encryption import Encrypted
from recovery.testing import run_claimable
from recovery.worker import Worker
from tests.plugins.commands import on_sqlite
from tests.plugins.queues import _contents
from tests.plugins.service import ApiInThread, Visitor
from tests.privacy.leaks import Logs

OLD_KEY = base64.b64encode(b"o" * 32).decode()
NEW_KEY = base64.urlsafe_b64encode(b"\xfb" * 64).decode()
TEXT = "hunter2-" + "marked"
SECRET = SecretStr(TEXT)
Secret = Annotated[SecretStr, Encrypted([OLD_KEY])]
both_modes = pytest.mark.parametrize("mode", ["raise", "warn"])


class Mail(BaseModel):
    subject: str
    link: Annotated[Secret, Field(min_length=8)]


class Revealing(BaseModel):
    link: Secret

    def __init__(self, **fields):  # As SQLModel has.
        super().__init__(**fields)

    @field_serializer("link")
    def reveal(self, link):
        return link.get_secret_value()


@dataclass
class Login:
    word: Secret


class Record(BaseModel):
    diagnosis: str
    notes: dict[str, datetime] = {}
    age: int = 0


class Visit(BaseModel):
    room: int
    record: Annotated[Record, Encrypted([OLD_KEY])] | None = None


def encrypted(kind):
    return Annotated[kind, Encrypted([OLD_KEY])]


RECORD = Record(diagnosis=TEXT, notes={TEXT: datetime(2026, 7, 1, tzinfo=ZoneInfo("Europe/Oslo"))})


@pytest.fixture
def shop(open_queue):
    return open_queue(principal="shop")


def receiver(annotation, received=None, app=None, **options):
    def receive(value):
        received.append(value)

    receive.__annotations__ = {"value": annotation}
    return (app or App()).task(receive, **options)


@on_sqlite
@both_modes
@pytest.mark.parametrize(
    ("annotation", "value"),
    [
        (Secret, SECRET),
        (Secret, SecretStr("")),
        (Secret | None, None),
        (Secret | None, SECRET),
        (Secret | int, 7),
        (list[Secret], [SECRET, SecretStr("é\0")]),
        (dict[str, Secret], {"a": SECRET}),
        (Mail, Mail(subject="Reset", link=TEXT)),
        (list[Login], [Login(SECRET)]),
        (encrypted(str), TEXT),
        (encrypted(bytes), TEXT.encode() + b"\xff"),
        (encrypted(dict), {"b": TEXT, "a": [1, None]}),
        (encrypted(set[str]), {TEXT, "a", "b"}),
        (encrypted(Record), RECORD),
        (encrypted(Record) | int, 8),
        (encrypted(Record) | encrypted(Mail), Mail(subject="Reset", link=TEXT)),
        (encrypted(list[Secret]), [SECRET]),
        (encrypted(Path), Path(TEXT)),
        (encrypted(tuple[Decimal, datetime]), (Decimal("1.50"), RECORD.notes[TEXT])),
        (encrypted(Login), Login(SECRET)),
        (list[encrypted(Record)], [RECORD, RECORD]),
        (Visit, Visit(room=7, record=RECORD)),
    ],
)
def test_4_48_it_arrives_and_is_not_in_the_payload(shop, caplog, mode, annotation, value):
    app = App()
    received = []
    function = receiver(annotation, received, app, check_arguments=mode)
    task_id = shop.send(function.message(value), message_id="m-1").task_id
    assert TEXT not in f"{shop.task(task_id).payload} {function.message(value).details}"
    assert shop.send(function.message(value), message_id="m-1").duplicate
    run_claimable(shop, app)
    assert (received, caplog.text) == ([value], "")


def test_4_48_the_stored_form():
    stored = receiver(Secret).message(SECRET).payload["value"]
    assert AESSIV(b"o" * 32).decrypt(base64.b64decode(stored.pop("recovery:secret")), None) == b"\x01" + TEXT.encode()
    assert stored == {}


@both_modes
@pytest.mark.parametrize(
    ("annotation", "value"),
    [
        (Secret, TEXT),
        (Secret | None, TEXT),
        (list[Secret], [SECRET, TEXT]),
        (list[Secret], TEXT),
        (Login, Login(TEXT)),
        (encrypted(int), f"{TEXT}!"),
        (encrypted(str), TEXT.encode() + b"\xff"),
        (encrypted(Record), {"diagnosis": TEXT}),
        (encrypted(dict[str, int]), {TEXT: TEXT}),
        (Visit, Visit.model_construct(room=7, record=TEXT)),
        (Revealing, Revealing(link=TEXT)),
        (list[Revealing] | None, [Revealing(link=TEXT)]),
        (Secret, SecretStr(None)),
        pytest.param(str | Secret, TEXT, id="text or secret"),
        (Mail, {"subject": "Reset", "link": TEXT}),
        (Mail, Mail.model_construct(subject="Reset", link=TEXT)),
        (Annotated[Secret, Field(max_length=3)], SECRET),
    ],
)
def test_4_48_plain_text_is_never_sent(mode, annotation, value):
    with pytest.raises(InvalidEnvelope) as refusal:
        receiver(annotation, check_arguments=mode).message(value)
    assert TEXT not in str(refusal.value)


def test_4_48_a_refusal_has_the_remedy():
    with pytest.raises(InvalidEnvelope, match=r"such as SecretStr\(text\)"):
        receiver(Secret).message(TEXT)
    with pytest.raises(InvalidEnvelope, match=r"Annotated\[SecretStr, Encrypted"):
        receiver(SecretStr).message(SECRET)


@both_modes
@pytest.mark.parametrize("annotation", [encrypted(Worker), tuple[Secret, Worker]])
def test_4_48_an_annotation_that_cannot_work_is_not_ignored(mode, annotation):
    with pytest.raises(Misconfigured, match="The parameter value of receive"):
        receiver(annotation, check_arguments=mode).message(TEXT)


@pytest.mark.parametrize("option", ["key", "tenant"])
def test_4_48_no_template_may_name_it(option):
    with pytest.raises(Misconfigured, match=f"{option}= of receive names the encrypted parameter value"):
        receiver(Secret, **{option: "reset:{value}"}).message(SECRET)


@pytest.mark.parametrize("keys", [OLD_KEY, [], [None], [OLD_KEY, OLD_KEY[4:]], [OLD_KEY + "!"], ["é" * 44]])
def test_4_48_wrong_keys_are_refused_at_once(keys):
    with pytest.raises(Misconfigured, match="openssl rand") as refusal:
        Encrypted(keys)
    assert (OLD_KEY[4:20] in str(refusal.value), refusal.value.__context__) == (False, None)


def test_4_48_no_repr_has_a_key():
    mark = copy.deepcopy(Encrypted([SecretStr(OLD_KEY)]))
    shown = f"{mark} {vars(mark)} {Secret} {Mail.model_fields}"
    assert not any(form in shown for form in (OLD_KEY, "o" * 32))


def test_4_48_an_openssl_without_the_cipher_is_reported(monkeypatch):
    def unsupported(key):
        raise UnsupportedAlgorithm("no")

    monkeypatch.setattr("recovery.integrations.encryption.AESSIV", unsupported)
    with pytest.raises(Misconfigured, match="lacks AES-SIV"):
        Encrypted([OLD_KEY])


def test_4_48_a_model_keeps_its_schema():
    link = Mail.model_json_schema()["properties"]["link"]
    assert (link["type"], link["format"], link["minLength"]) == ("string", "password", 8)
    assert Mail(subject="Reset", link=TEXT).model_dump()["link"] == SECRET


@both_modes
def test_4_48_a_missing_key_fails_the_task_until_it_is_added(shop, mode):
    received = []

    def work(*keys):
        app = App()
        receiver(Annotated[SecretStr, Encrypted(keys)], received, app, check_arguments=mode)
        run_claimable(shop, app)

    task_id = shop.send(receiver(Secret).message(SECRET)).task_id
    shop.send("default", {"recovery:function": "receive", "value": "plain"})
    work(NEW_KEY)
    assert "none of the keys of Encrypted decrypts it" in shop.task(task_id).reason
    shop.retry(task_id)
    work(NEW_KEY, OLD_KEY)
    assert received == [SecretStr("plain"), SECRET]


def test_4_48_a_key_may_have_a_line_break():
    function = receiver(Annotated[SecretStr, Encrypted([f"{OLD_KEY[:20]}\n{OLD_KEY[20:]}\n"])])
    assert function.message(SECRET) == receiver(Secret).message(SECRET)


def test_4_48_order_and_details_arrive_and_are_no_part_of_the_identity(shop):
    app = App()
    received = []
    function = receiver(encrypted(dict[str, Record]), received, app)
    shop.send(function.message({"b": RECORD, "a": RECORD}), message_id="m-1")
    assert shop.send(function.message({"a": RECORD, "b": Record(**dict(RECORD))}), message_id="m-1").duplicate
    run_claimable(shop, app)
    assert list(received[0]) == ["b", "a"]
    assert received[0]["a"].model_fields_set == {"diagnosis", "notes"}
    assert received[0]["a"].notes[TEXT].tzinfo == ZoneInfo("Europe/Oslo")


class Lenient(BaseModel):
    age: int = 0


@both_modes
@pytest.mark.parametrize("annotation", [Record, Lenient, dict, Any, str, encrypted(Lenient)], ids=str)
def test_4_48_a_worker_without_the_annotation_leaves_the_task_waiting(shop, mode, annotation):
    app = App()
    received = []
    receiver(annotation, received, app, check_arguments=mode)
    task_id = shop.send(receiver(encrypted(Record)).message(RECORD)).task_id
    run_claimable(shop, app)
    assert (shop.task(task_id).state, shop.task(task_id).attempts, received) == ("pending", 0, [])


def refuse(value):
    raise ValueError(f"not {value}")


@pytest.mark.parametrize(
    "annotation",
    [
        encrypted(dict[str, int]),
        encrypted(Annotated[dict, AfterValidator(refuse)]),
        Annotated[encrypted(dict), AfterValidator(refuse)],
    ],
    ids=["type", "inner validator", "outer validator"],
)
def test_4_48_a_validation_error_does_not_quote_it(shop, annotation):
    app = App()
    receiver(annotation, [], app)
    task_id = shop.send(receiver(encrypted(dict)).message({"HIV": "HIV"})).task_id
    run_claimable(shop, app)
    assert (shop.task(task_id).state, "HIV" in shop.task(task_id).reason) == ("failed", False)


def test_4_48_a_batchs_whole_list_cannot_be_encrypted():
    with pytest.raises(Misconfigured, match="Encrypt the items"):
        receiver(encrypted(list[str]), batch=10)


def secret_app(way, seen):
    """Return an App whose functions pass a secret on, and quote it in each kind of error."""

    @way.task(max_attempts=2, backoff=0)
    def fails(link: Secret):
        raise ValueError(f"cannot open {link.get_secret_value()}") from OSError(link.get_secret_value())

    @fails.on_abandoned
    def hook(task):
        seen.append(("hook", task.payload["link"]))
        raise ValueError(task.payload["link"].get_secret_value())

    @way.task()
    def job(link: Secret, cursor: Secret | None = None):
        return seen.append(("chunk", cursor)) if cursor else NextChunk(cursor=link)

    @way.task(queue="bulk", batch=10, max_attempts=2, backoff=0)
    def bulk(links: list[Secret]):
        seen.append(("batch", links[0]))
        return [ValueError(" ".join(link.get_secret_value() for link in links))] * len(links)

    @way.task(queue="postponed")
    def postponed(link: Secret):
        raise Postponed(f"429 from {link.get_secret_value()}", seconds=3600)

    @way.app.task(steps=True, queue="flows")
    def flow(task, mail: Mail):
        task.call(job.message(mail.link))
        task.call(fails.message(mail.link))

    @way.task(queue="records", max_attempts=1)
    def treat(record: encrypted(Record)):
        text = f"{record!r} at wss://a.test/?{urlencode({'q': record.diagnosis})}"
        handlers.log(text)
        handlers.progress(text)
        sentry_sdk.add_breadcrumb(message=text)
        raise ValueError(text)

    @way.task(queue="approved", approval="ann")
    def approved(record: encrypted(Record)): ...

    way.app.report_to_sentry()
    return way.app


@pytest.mark.slow
def test_4_48_it_is_in_no_table_page_output_or_log(shop, way, clock, command, capfd, sentry_events):
    seen = []
    app = secret_app(way, seen)
    with Logs() as logs:
        run_claimable(shop, app)
        clock.advance(1)
        flow_id = shop.send(app.tasks["flow"].message(Mail(subject="Reset", link=TEXT))).task_id
        shop.send_all([app.tasks["bulk"].message([SecretStr(f"{TEXT}-{number}")]) for number in range(3)])
        shop.send(app.tasks["fails"].message(SECRET))
        record = Record(diagnosis=f"{TEXT} +/=")
        shop.send_all([app.tasks[name].message(record) for name in ("treat", "approved")])
        shop.send(app.tasks["postponed"].message(SECRET))
        run_claimable(shop, app)
        shop.retry(flow_id)
        for _ in range(2):
            clock.advance(60)
            run_claimable(shop, app)
    assert {name for name, secret in seen if secret.get_secret_value().startswith(TEXT)} == {"hook", "chunk", "batch"}
    assert "cannot open ***" in shop.task(flow_id).reason
    task_ids = [task.task_id for task in shop.tasks()]
    commands = [["status"], ["list"], ["list", "--json"], ["questions"]]
    commands += [["show", task_id, *flags] for task_id in task_ids for flags in ([], ["--json"])]
    shown = [str(_contents(shop.engine)), *logs.texts, *capfd.readouterr(), str(sentry_events)]
    assert (len(shop.questions()), "?q=***" in shown[-1]) == (1, True)
    shown += [command.run(*words).out for words in commands]
    with ApiInThread(command.url) as api:
        visitor = Visitor(api, "root", operates=True)
        shown += [visitor.get(path).html for path in ("/", "/tasks", *(f"/tasks/{task_id}" for task_id in task_ids))]
    assert [text for text in shown if TEXT in text] == []


def test_4_48_the_search_for_the_mark_ends_in_a_schema_that_contains_itself():
    extra = {}
    extra["self"] = extra

    class Order(BaseModel):
        amount: int = Field(1, json_schema_extra=extra)

    def ship(order: Order): ...

    assert App().task(ship).message(Order()).payload["order"] == {"amount": 1}


def test_4_48_the_keys_of_an_encrypted_dict_are_masked(open_queue):
    app = App()

    @app.task(max_attempts=1)
    def remind(visits: Annotated[dict[str, int], Encrypted([OLD_KEY])]):
        raise LookupError(*visits)

    shop = open_queue(principal="shop")
    task_id = shop.send(remind.message({TEXT: 1})).task_id
    run_claimable(shop, app)
    assert shop.task(task_id).reason.startswith("LookupError: ***")
