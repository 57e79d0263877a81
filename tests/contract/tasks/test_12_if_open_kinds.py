"""`if_open` drops a task only for another of the same function and tenant (clause 12.14)."""

import pytest

from recovery import App, InvalidEnvelope, Message
from tests.http.conftest import api, remote, token  # noqa: F401 - fixtures

MODES = ["skip", "replace", "unique", "debounce"]


def message(function, if_open=None, tenant=None):
    payload = {} if function is None else {"recovery:function": function}
    return Message("default", payload, key="k", if_open=if_open, tenant=tenant, delay=5)


@pytest.fixture(params=["one by one", "together"])
def states_after(request, open_queue):
    queue = open_queue(principal="shop")

    def send(*messages):
        for batch in [messages] if request.param == "together" else [[each] for each in messages]:
            queue.send_all(batch)
        return [task.state for task in queue.tasks(newest=False)]

    return send


@pytest.mark.slow
@pytest.mark.parametrize("mode", MODES)
@pytest.mark.parametrize(("function", "tenant"), [("charge", "a"), (None, "a"), ("index", "b")])
def test_12_14_other_work_with_the_key_stays(states_after, mode, function, tenant):
    other = message(function, tenant=tenant)
    assert states_after(other, other, message("index", mode, "a")) == ["pending", "blocked", "blocked"]


@pytest.mark.parametrize(
    ("mode", "first", "second"),
    [
        ("skip", "blocked", "blocked"),
        ("replace", "cancelled", "blocked"),
        ("unique", "blocked", "cancelled"),
        ("debounce", "cancelled", "blocked"),
    ],
)
def test_12_14_a_task_of_its_kind_is_found_among_other_work(states_after, mode, first, second):
    """A task is not skipped for one that would run before other work, which may change what it reads."""
    charge = message("charge")
    index = message("index", mode)
    assert states_after(charge, charge, index, charge, index) == ["pending", "blocked", first, "blocked", second]


def test_12_14_a_debounce_does_not_overtake_other_work(states_after):
    index = message("index", "debounce")
    assert states_after(index, message("charge"), index, index) == ["pending", "blocked", "cancelled", "blocked"]


@pytest.mark.parametrize("mode", MODES)
@pytest.mark.parametrize("tenants", [("a", None), (None, "a")])
def test_12_14_a_task_without_a_tenant_is_like_that_of_any_tenant(states_after, mode, tenants):
    first, second = (message("index", mode, tenant) for tenant in tenants)
    assert states_after(message("charge"), first, second).count("cancelled") == 1


@pytest.mark.parametrize("mode", MODES)
@pytest.mark.parametrize("through", ["database", pytest.param("token", marks=pytest.mark.slow)])
def test_12_14_a_renamed_function_recognizes_its_old_name(open_queue, request, mode, through):
    shop = open_queue(principal="shop") if through == "database" else request.getfixturevalue("remote")
    renamed = App().task(lambda: None, name="reindex", aliases=["index"], key="k", if_open=mode, delay=5)
    shop.send_all([message("charge"), message("index", mode)])
    shop.send(renamed.message())
    assert shop.count_tasks(state="cancelled") == 1


def test_12_14_aliases_must_be_a_list_of_names(open_queue):
    with pytest.raises(InvalidEnvelope, match="aliases must be a list of function names"):
        open_queue(principal="shop").send(Message("default", {}, aliases="index"))
