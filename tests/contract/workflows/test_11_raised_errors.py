"""A step's permanent error raises in the handler, and any other ends the attempt (clause 11.40)."""

import errno
import sqlite3
from collections import OrderedDict
from contextlib import suppress
from dataclasses import dataclass
from datetime import timedelta
from decimal import Decimal
from pathlib import Path
from types import SimpleNamespace

import pydantic
import pytest
import sqlalchemy as sa
from pydantic_core import PydanticCustomError

from recovery import App, Permanent, Queue, Retry, WrongState
from recovery.testing import run_claimable, run_request
from recovery.worker.workflows.rehearsal import rehearse
from tests.http.conftest import api  # noqa: F401 - a fixture
from tests.plugins.steps import attention


@pytest.fixture
def queue(open_queue):
    return open_queue(principal="firm")


class DeclinedError(Exception):
    def __init__(self, code, *, owed=Decimal("9.99")):
        super().__init__(f"declined with {code}")
        self.code, self.details = code, {7: (owed, None)}


class Card:
    """Raises its errors in turn, and then pays."""

    def __init__(self, *errors):
        self.errors, self.tries, self.effects = list(errors), 0, []
        self.charge = lambda: self.try_once()

    def try_once(self):
        self.tries += 1
        if self.errors:
            raise self.errors.pop(0)
        return "paid"


def app_with(handler, permanent=DeclinedError):
    app = App()
    app.task(handler, name="flow", queue="request", steps=True, permanent=permanent)
    return app


def send(queue, **options):
    return queue.send("request", {"recovery:function": "flow"}, **options).task_id


def run_to_end(queue, app, task_id=None, **options):
    task_id = send(queue, **options) if task_id is None else queue.retry(task_id, **options).task_id
    return run_request(queue, app, task_id)


@pytest.mark.slow
@pytest.mark.parametrize("way", ["plain", "coroutine", "thread", "token"])
def test_11_40_each_replay_raises_a_caught_error_again(queue, api, way):  # noqa: F811
    card, seen = Card(DeclinedError(51)), []

    async def charge():
        card.charge()

    def plain(task):
        try:
            task.once(card.charge)
        except DeclinedError as error:
            seen.append((str(error), error.code, error.details))
            task.sleep(0)
        task.sleep(0)

    async def awaiting(task):
        try:
            await task.once(charge if way == "coroutine" else card.charge)
        except DeclinedError as error:
            seen.append((str(error), error.code, error.details))
            await task.sleep(0)
        await task.sleep(0)

    task_id = send(queue)
    with Queue.open(api.url.replace("//", f"//:{queue.create_token('firm', works_on=['request'])}@")) as remote:
        run_claimable(remote if way == "token" else queue, app_with(plain if way in ("plain", "token") else awaiting))
    assert seen == [("declined with 51", 51, {7: (Decimal("9.99"), None)})] * 3
    assert (queue.task(task_id).state, card.tries, attention(queue)) == ("done", 1, {})
    assert "DeclinedError" in str(queue.explain(task_id).steps[0])


@pytest.mark.parametrize("max_attempts", [1, 2])
@pytest.mark.parametrize("error", [ConnectionError(), Retry()], ids=repr)
def test_11_40_any_other_error_bypasses_except_even_in_the_last_attempt(queue, max_attempts, error):
    card = Card(error, error)

    def handler(task):
        try:
            task.once(card.charge)
        except Exception:  # noqa: BLE001 - as a hurried user writes it
            card.effects.append("refund")

    task = run_to_end(queue, app_with(handler), max_attempts=max_attempts)
    assert (task.state, card.tries, card.effects) == ("failed", max_attempts, [])
    assert "permanent=" in str(queue.explain(task.task_id))


@pytest.mark.slow
@pytest.mark.parametrize("has_cleanup", [False, True])
@pytest.mark.parametrize("ending", ["raise", "from", "permanent"])
def test_11_40_a_retry_repeats_the_step_whose_error_has_ended_the_request(queue, ending, has_cleanup):
    card = Card(DeclinedError(51), DeclinedError(51))

    def handler(task):
        task.once(lambda: card.effects.append("reserve"))
        try:
            return task.named("charge").once(card.charge)
        except DeclinedError as error:
            if has_cleanup:
                task.named("release").once(lambda: card.effects.append("release"))
                task.sleep(1)
            if ending == "raise":
                raise
            if ending == "from":
                raise RuntimeError from error
            raise Permanent from None

    task = run_to_end(queue, app := app_with(handler))
    assert (task.state, task.attempts, card.tries) == ("failed", 1, 1)
    assert "permanent=" not in str(queue.explain(task.task_id))
    if has_cleanup:
        with pytest.raises(WrongState):
            queue.retry(task.task_id)
    results = [run_to_end(queue, app, task.task_id, despite_cleanup=has_cleanup).result for _ in range(2)]
    assert (results, card.effects) == ([None, "paid"], ["reserve", *["release"] * has_cleanup])


@pytest.mark.slow
@pytest.mark.parametrize("is_named", [False, True])
def test_11_40_a_retry_repeats_each_failed_step_of_a_loop_and_takes_none_for_another(queue, is_named):
    card = Card(DeclinedError(51), DeclinedError(52), DeclinedError(53))

    def handler(task):
        errors, results = [], []
        for number in range(2):
            try:
                results.append((task.named(str(number)) if is_named else task).once(lambda _: card.charge(), 0))
            except DeclinedError as error:
                errors.append(error)
        task.once(lambda _: card.effects.append("report"), 0)
        task.sleep(1)
        if errors:
            raise errors[0]
        return results

    task = run_to_end(queue, app := app_with(handler))
    assert [step.in_retry for step in queue.explain(task.task_id).steps] == ["anew", "anew", "kept", "kept"]
    assert "53" in run_to_end(queue, app, task.task_id).reason
    assert run_to_end(queue, app, task.task_id).result == ["paid", "paid"]
    assert (card.tries, card.effects) == (5, ["report"])


def test_11_40_an_unnamed_cleanup_is_forgotten_as_after_a_failed_call(queue):
    card = Card(DeclinedError(51))

    def handler(task):
        try:
            task.once(lambda: card.charge())
        except DeclinedError:
            task.once(lambda: card.effects.append("release"))
            raise
        task.once(lambda: card.effects.append("ship"))

    task = run_to_end(queue, app := app_with(handler))
    assert run_to_end(queue, app, task.task_id, despite_cleanup=True).state == "done"
    assert (card.tries, card.effects) == (2, ["release", "ship"])


def test_11_40_a_passing_error_after_it_does_not_repeat_the_step(queue):
    card, mail = Card(Permanent("closed")), Card(ConnectionError())

    def handler(task):
        try:
            return task.once(card.charge)
        except Permanent as error:
            mail.charge()
            return str(error)

    assert (run_to_end(queue, app_with(handler)).result, card.tries) == ("closed", 1)


def test_11_40_a_retry_for_another_reason_keeps_the_caught_error(queue):
    card, mail = Card(DeclinedError(51)), Card(Permanent())

    def handler(task):
        order = {}
        with suppress(DeclinedError):
            task.once(lambda: [order.update(tried=True), card.charge()])
        return [task.once(mail.charge), order]

    failed = run_to_end(queue, app := app_with(handler))
    assert (run_to_end(queue, app, failed.task_id).result, card.tries) == (["paid", {"tried": True}], 1)


def test_11_40_a_local_or_built_in_class_is_rebuilt_and_a_deploy_may_add_a_fallback(queue):
    class StolenError(DeclinedError): ...

    card = Card(StolenError(43), FileNotFoundError(errno.ENOENT, "gone"))

    def release(*, has_alert):
        def handler(task):
            try:
                task.once(card.charge)
            except StolenError:
                if has_alert:
                    task.named("alert").once(str, 1)
                try:
                    task.named("file").once(card.charge)
                except OSError as error:
                    task.named("pause").sleep(1)
                    return error.errno

        return app_with(handler, (DeclinedError, FileNotFoundError))

    task_id = send(queue)
    run_claimable(queue, release(has_alert=False))
    assert [each.outcome for each in rehearse(queue, release(has_alert=False))] == ["goes on"]
    assert run_request(queue, release(has_alert=True), task_id).result == errno.ENOENT


@dataclass
class Line:
    cents: Decimal


class HttpError(Exception):
    def __init__(self):
        self.response = SimpleNamespace(status_code=402, text="no funds")
        self.lines, self.raw = [Line(Decimal(1))], b"raw"
        self.values = Path("a.csv"), {1, 2}, timedelta(days=1, microseconds=1)
        self.orig = sqlite3.IntegrityError("duplicate")
        self.args = (OrderedDict(a=1),)

    def __str__(self):
        return self.response.text


class Row(pydantic.BaseModel):
    cents: int
    count: int = pydantic.Field(gt=0)
    code: str

    @pydantic.field_validator("cents", "code")
    @classmethod
    def refuse(cls, value):
        raise ValueError("no") if value == 1 else PydanticCustomError("odd", "{code} is odd", {"code": value})


def raises_http_error():
    raise HttpError from KeyError("sku")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("function", "read", "wanted"),
    [
        (raises_http_error, lambda error: (str(error), error.response.status_code), ("no funds", 402)),
        (raises_http_error, lambda error: (error.lines, error.raw), ([Line(Decimal(1))], b"raw")),
        (raises_http_error, lambda error: error.values, (Path("a.csv"), {1, 2}, timedelta(days=1, microseconds=1))),
        (
            raises_http_error,
            lambda error: (type(error.orig), repr(error.__cause__)),
            (sqlite3.IntegrityError, "KeyError('sku')"),
        ),
        (raises_http_error, lambda error: isinstance(error.response, SimpleNamespace), True),
        (lambda: Row(cents=1, count=0, code="x"), lambda error: error.error_count(), 3),
        (lambda: Path("missing.csv").read_text(), str, "[Errno 2] No such file or directory: 'missing.csv'"),
        (lambda: pydantic.TypeAdapter(list[int]).validate_python(["x"]), lambda error: error.errors()[0]["loc"], (0,)),
    ],
)
def test_11_40_the_first_run_and_each_replay_get_the_same_error(queue, function, read, wanted):
    permanent, seen = (HttpError, OSError, pydantic.ValidationError), []

    def handler(task):
        try:
            task.once(function)
        except permanent as error:
            seen.append((read(error), str(error)))
        task.sleep(1)

    assert run_to_end(queue, app_with(handler, permanent)).state == "done"
    assert seen == [(wanted, seen[0][1])] * 2


@pytest.mark.parametrize("waits", [False, True])
@pytest.mark.parametrize(
    "read",
    [lambda response: getattr(response, "text", ""), str, lambda response: response == 1],
    ids=["text", "str", "eq"],
)
def test_11_40_the_first_run_has_the_whole_error_and_a_replay_fails_for_what_it_lacks(queue, read, waits):
    effects = []

    def handler(task):
        try:
            task.once(raises_http_error)
        except HttpError as error:
            read(error.response)
            task.once(effects.append, "refund")
            if waits:
                task.sleep(1)

    task = run_to_end(queue, app_with(handler, HttpError))
    assert (task.state, task.attempts, effects) == ("failed" if waits else "done", 1, ["refund"])
    assert ("Catch the error inside" in str(task.reason)) == waits


def test_11_40_a_copy_that_ends_the_request_is_reported_with_its_text(queue):
    def handler(task):
        try:
            task.once(raises_http_error)
        except HttpError:
            task.sleep(1)
            raise

    assert run_to_end(queue, app_with(handler, HttpError)).reason.startswith("HttpError: no funds")


def test_11_21_a_named_lambda_does_not_take_the_place_of_a_kept_cleanup(queue):
    card = Card(DeclinedError(51))

    def handler(task):
        try:
            task.once(card.charge)
        except DeclinedError as error:
            task.once(lambda: card.effects.append("release"))
            raise RuntimeError from error
        task.named("ship").once(lambda: card.effects.append("ship"))

    task = run_to_end(queue, app := app_with(handler))
    run_to_end(queue, app, task.task_id, despite_cleanup=True)
    assert card.effects == ["release", "ship"]


def test_11_40_no_secret_of_an_error_is_stored(queue, engine):
    error = DeclinedError("https://bank.example/pay?token=marked-link")
    error.api_key, error.headers, error.response = "marked-key", {"Authorization": "marked-header"}, object()
    card = Card(error)

    def handler(task):
        with suppress(DeclinedError):
            task.once(card.charge)
        task.sleep(1)

    assert run_to_end(queue, app_with(handler)).state == "done"
    with engine.connect() as connection:
        stored = str(
            [*connection.scalars(sa.text("SELECT reason FROM journal UNION ALL SELECT value FROM task_steps"))]
        )
    assert "bank.example" in stored
    assert "marked" not in stored.replace("unmarked", "")


@dataclass(frozen=True)
class FrozenError(ValueError):
    code: int


class PickyError(ValueError):
    def __new__(cls, *, code):
        return super().__new__(cls, code)

    def __init__(self, *, code): ...


def needs_more():
    raise PickyError(code=1)


def freeze():
    raise FrozenError(1)


@pytest.mark.parametrize(
    ("function", "words"),
    [(needs_more, "Catch it inside"), (freeze, "FrozenError")],
)
def test_11_40_an_error_that_no_replay_could_raise_fails_the_request(queue, function, words):
    def handler(task):
        with suppress(ValueError):
            task.once(function)
        task.sleep(1)

    task = run_to_end(queue, app_with(handler, ValueError))
    assert (task.state, task.attempts) == ("failed", 1)
    assert words in task.reason
