"""Setting up an App: in an application factory, and by someone who knows Celery."""

import sys
from contextlib import contextmanager
from datetime import timedelta

import pytest

from recovery import App, InvalidEnvelope, Misconfigured, handlers
from recovery.handlers import Postponed
from recovery.testing import run_claimable


@pytest.fixture
def queue(open_queue):
    return open_queue(principal="shop")


class Site:
    def __init__(self, name, entered):
        self.name, self.entered = name, entered

    @contextmanager
    def context(self):
        self.entered.append(self.name)
        yield


def test_4_22_a_named_context_replaces_its_predecessor(queue):
    """It keeps its place in the order. Without a name, the same method of two objects is entered twice."""
    app, entered = App(), []
    app.handler("mail")(lambda payload: None)
    app.around(Site("first site", entered).context, name="site")
    app.around(Site("orders", entered).context)
    app.around(Site("stock", entered).context)
    app.around(Site("second site", entered).context, name="site")
    queue.send("mail", {})
    run_claimable(queue, app)
    assert entered == ["second site", "orders", "stock"]


@pytest.fixture
def factories(tmp_path, monkeypatch):
    (tmp_path / "job_factories.py").write_text(
        "from recovery import App\ndef create(): return App()\ndef broken(): raise KeyError('secret')\n"
    )
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sys, "path", list(sys.path))
    yield
    sys.modules.pop("job_factories", None)


def test_load_calls_a_factory(factories):
    assert isinstance(handlers.load("job_factories:create()"), App)
    assert handlers.load("job_factories:create").__name__ == "create"
    with pytest.raises(
        Misconfigured, match=r"cannot be loaded: KeyError at job_factories\.py:3\. .*RECOVERY_TRACEBACK=1"
    ):
        handlers.load("job_factories:broken()")


@pytest.mark.parametrize("name", ["job_factories:create('test')", "shop/jobs.py:app", "job_factories:()", "shop"])
def test_load_says_which_forms_it_takes(factories, name):
    with pytest.raises(Misconfigured, match=r"MODULE:FUNCTION.*MODULE:FACTORY\(\)"):
        handlers.load(name)


def export(user_id: int):
    return user_id


@pytest.mark.parametrize(
    ("option", "value", "remedy"),
    [
        ("countdown", 3, "delay="),
        ("queue", "mail", "other_queues="),
        ("to", "mail", "Use queue="),
        ("max_retries", 2, "max_attempts="),
        ("run_at", timedelta(minutes=1), "timedelta as delay="),
        ("deadline", timedelta(minutes=1), "timedelta as expires_in="),
        ("priorty", 1, "options are queue, message_id, .*priority"),
    ],
)
def test_4_20_using_names_the_right_option(option, value, remedy):
    with pytest.raises(InvalidEnvelope, match=remedy) as refusal:
        App().task(export).using(**{option: value})
    assert refusal.value.field == option


@pytest.mark.parametrize(
    ("option", "remedy"), [("bind", "claim=True"), ("max_retries", "max_attempts="), ("qeue", "options are queue, ")]
)
def test_4_19_the_decorator_names_the_right_option(option, remedy):
    with pytest.raises(Misconfigured, match=f"no option {option}.*{remedy}"):
        App().task(**{option: True})


def test_delay_suggests_the_callers_transaction():
    with pytest.raises(AttributeError, match=r"function\.send\(.*function\.on\(session\)\.send\("):
        App().task(export).delay(1)


def test_4_21_the_reason_of_a_pause_is_reported_once(queue, caplog):
    """Each task that is given back has it in its history."""
    app = App()

    @app.task
    def mail():
        raise Postponed("The mail server is down.")

    task_ids = [queue.send(mail.message()).task_id for _ in range(3)]
    errors = [outcome.error for outcome in run_claimable(queue, app)]
    assert errors[1:] == ["function paused"] * 3
    assert caplog.text.count("This worker pauses the function") == 1
    assert "paused the function 'mail'. The mail server is down." in str(queue.explain(task_ids[-1]))


@pytest.mark.parametrize(
    ("backoff", "remedy"), [([10, 60], r"Backoff\(first, factor\)"), ("soon", "is not a duration")]
)
def test_a_wrong_backoff_is_named(backoff, remedy):
    with pytest.raises(Misconfigured, match=f"^backoff .*{remedy}"):
        App().handler("mail", backoff=backoff)(print)
