"""The checker finds what is planted: each test changes one thing in the record of a run in which all was well."""

import copy
from contextlib import nullcontext
from dataclasses import replace
from functools import partial

import pytest
import sqlalchemy as sa

from recovery import AuthContext, Envelope, Fenced, ManualClock, PayloadCollision, Queue, Receiver, migrate, open_engine
from recovery.errors import StatementFailed
from recovery.testing import RULES, DamagedHistory, History, Place, check, in_folder, read_histories, run_claimable
from recovery.testing.recording import RecordedQueue, RecordedReceiver, record_result, record_step
from tests.storage.commit_faults import at_commit, lose_answer

AUTH = AuthContext("shop")
DONE, CANCELLED, LATE, FAILED, HANDLED, REQUEST, REPLACED, NEXT, QUESTION = range(9)


def apply(connection, reply_id, _payload):
    connection.execute(sa.text("INSERT INTO applied VALUES (:reply_id)"), {"reply_id": reply_id})


def work(queue, clock):
    """End five tasks, each in its own way."""
    acks = queue.receive_all([Envelope(f"m-{number}", "shop", {"text": "secret"}) for number in range(5)], AUTH)
    with pytest.raises(PayloadCollision):
        queue.receive(Envelope("m-0", "shop", {}), AUTH)
    queue.cancel(acks[CANCELLED].task_id)
    stale = queue.finish_and_claim(queue.renew(queue.claim("slow")[0]), "secret")
    queue.fail(queue.resume(queue.claim("unlucky")[0]), "never", retryable=False)
    claim = queue.queue.claim("worker")
    record_result(queue.history, claim, "handled")
    queue.queue.finish(queue.queue.resume(claim), "handled")
    clock.advance(61)
    queue.reconcile()
    (claim,) = queue.claim("quick", 5)
    with pytest.raises(Fenced):
        queue.finish(stale, "stale")
    queue.finish_batch([(claim, "fresh")])


def wait(queue, clock):
    """A request holds its key while it asks. Behind it, one task replaces another."""

    def handler(payload, claim, task):
        record_result(queue.history, claim, None)
        if claim.message_id == "request":
            record_step(queue.history, claim, 1, task.ask("boss", "secret?"))

    queue.receive_all([Envelope(name, "shop", {}, key="k", if_open="replace") for name in ("request", "a", "b")], AUTH)
    run_claimable(queue.queue, handler)
    queue.inspect()
    clock.advance(10)
    queue.answer(queue.queue.questions()[0].task_id, "secret", "boss")
    run_claimable(queue.queue, handler)


def checked_run(url, folder):
    engine, clock = open_engine(url), ManualClock()
    with engine.begin() as connection:
        connection.exec_driver_sql("CREATE TABLE applied (reply_id TEXT)")
    engine.dispose()
    with (
        Queue.open(url, allowed_sources={"shop"}, clock=clock, backoff=0, principal="shop") as queue,
        Receiver.open(url) as receiver,
        History(folder / "actor.jsonl", "actor") as history,
    ):
        queue, receiver = RecordedQueue(queue, history), RecordedReceiver(receiver, history)
        work(queue, clock)
        wait(queue, clock)
        for delivery in queue.claim_reply("dispatcher", 9):
            receiver.accept(delivery.reply_id, delivery.payload, apply)
            queue.settle(queue.renew_reply(delivery), delivered=True)
    return check(read_histories(in_folder(folder)), Place(url), Place(url), own_effects="applied", drained=True)


@pytest.fixture(scope="module")
def evidence(tmp_path_factory):
    folder = tmp_path_factory.mktemp("histories")
    migrate(f"sqlite:///{folder}/recovery.db")
    return checked_run(f"sqlite:///{folder}/recovery.db", folder).evidence


@pytest.mark.slow
def test_nothing_is_wrong_with_a_good_run(database_url, tmp_path):
    """It breaks no rule, and its history has neither payloads nor results."""
    verdict = checked_run(database_url, tmp_path)
    assert (verdict.violations, len(verdict.evidence.receiver.own_effects)) == ((), 8)
    assert "secret" not in (tmp_path / "actor.jsonl").read_text()


def last_claim(run):
    return list(run.named("claim"))[-1].answered["claims"]


def store_stale_result(run):
    run.queue.tasks[LATE].update(owner="slow", fence=1)
    run.queue.outbox[LATE].update(result='"stale"')


PLANTS = [
    ("acknowledged is stored", lambda run: run.queue.tasks.pop(DONE)),
    ("acknowledged is stored", lambda run: run.queue.inbox[DONE].update(payload="{}")),
    ("acknowledged is stored", lambda run: run.operations.append(run.operations[0])),
    ("task has inbox", lambda run: run.queue.inbox.pop()),
    ("task has inbox", lambda run: run.queue.inbox[DONE].update(message_id="invented")),
    ("one terminal state", lambda run: run.queue.tasks[FAILED].update(state="expired")),
    ("terminal has one reply", lambda run: run.queue.outbox.pop()),
    ("reply says the state", lambda run: run.queue.outbox[DONE].update(result="0")),
    ("reply bytes never change", lambda run: run.receiver.receipts[0].update(payload="{}")),
    ("fence handed out once", lambda run: last_claim(run)[0].update(fence=1)),
    ("fences increase", lambda run: run.queue.tasks[LATE].update(claimed_at=999)),
    ("leases never overlap", lambda run: run.queue.tasks[LATE].update(claimed_at=1059)),
    ("nothing after the lease", lambda run: run.queue.tasks[DONE].update(ended_at=1061)),
    ("no start after deadline", lambda run: run.queue.tasks[LATE].update(deadline=1001)),
    ("attempts in bounds", lambda run: last_claim(run)[0].update(attempt=4)),
    ("hops in bounds", lambda run: run.queue.inbox[DONE].update(hops=16)),
    ("one effect", lambda run: run.receiver.own_effects.append(run.receiver.own_effects[0])),
    ("sent has one effect", lambda run: run.receiver.own_effects.pop()),
    ("answered is recorded", lambda run: run.queue.journal.clear()),
    ("answered is recorded", lambda run: run.queue.tasks[DONE].update(state="failed")),
    ("answered is recorded", lambda run: run.queue.tasks[CANCELLED].update(state="failed")),
    ("moves are asked for", lambda run: run.operations.pop(0)),
    ("moves are asked for", lambda run: run.queue.outbox[LATE].update(result='"stale"')),
    ("moves are asked for", lambda run: run.queue.tasks[HANDLED].update(resumes=0)),
    ("refused changed nothing", store_stale_result),
    ("unknown is one of two", lambda run: last_claim(run).clear()),
    ("no other error", lambda run: run.operations[0].answered.update(error="KeyError")),
    ("journal replays", lambda run: run.queue.journal.clear()),
    ("nothing left", lambda run: run.queue.tasks[DONE].update(state="running")),
    ("answered is recorded", lambda run: run.queue.tasks[QUESTION].update(owner="another")),
    ("moves are asked for", lambda run: run.operations.remove(next(run.named("answer")))),
    ("moves are asked for", lambda run: run.queue.tasks[REPLACED].update(key="other")),
    ("waits for something", lambda run: run.queue.tasks[REQUEST].update(state="suspended", ended_at=None)),
    ("waits for something", lambda run: run.queue.tasks[NEXT].update(state="blocked", ended_at=None)),
    ("waits for something", lambda run: next(run.named("inspect")).answered.update(stranded=[["task", "blocked"]])),
    ("key runs in order", lambda run: run.queue.tasks[NEXT].update(claimed_at=1065)),
    ("caller waits for its calls", lambda run: run.queue.tasks[REQUEST].update(claimed_at=1065)),
    ("steps return what is stored", lambda run: run.queue.outbox[QUESTION].update(result='"no"')),
]


@pytest.mark.parametrize("rule", RULES)
def test_a_planted_violation_is_found(evidence, rule):
    """Every rule has something planted for it, and notices."""
    plants = [plant for name, plant in PLANTS if name == rule]
    assert plants
    for plant in plants:
        run = copy.deepcopy(replace(evidence))
        plant(run)
        assert list(RULES[rule](run))


@pytest.mark.parametrize("is_cancelled", [False, True])
def test_a_resume_that_is_repeated_breaks_no_rule(database_url, tmp_path, is_cancelled):
    """The first answer is lost, so the owner never learns of that claim. The second call may even raise Fenced."""
    with (
        Queue.open(database_url, allowed_sources={"shop"}, clock=ManualClock()) as opened,
        History(tmp_path / "actor.jsonl", "actor") as history,
    ):
        queue = RecordedQueue(opened, history)
        task_id = queue.receive(Envelope("m", "shop", {}), AUTH).task_id
        (claim,) = queue.claim("w")
        at_commit(
            opened.engine, "after", partial(lose_answer, meanwhile=lambda: is_cancelled and queue.cancel(task_id))
        )
        with pytest.raises(Fenced) if is_cancelled else nullcontext():
            queue.resume(claim)
        assert opened.task(task_id).fence == (2 if is_cancelled else 3)
    assert check(read_histories(in_folder(tmp_path)), Place(database_url), Place(database_url)).violations == ()


def test_an_unexpected_error_is_reported_with_the_class_of_its_cause(tmp_path):
    url = f"sqlite:///{tmp_path / 'queue.db'}"
    migrate(url)
    error = StatementFailed()
    error.__cause__ = sa.exc.CompileError("secret")
    with History(tmp_path / "actor.jsonl", "actor") as history:
        history.invoke("reconcile").fail(error)
    (violation,) = check(read_histories(in_folder(tmp_path)), Place(url), Place(url)).violations
    assert str(violation).endswith("raised StatementFailed, caused by CompileError")
    assert "secret" not in (tmp_path / "actor.jsonl").read_text()


def test_a_history_may_end_in_the_middle_of_a_line(tmp_path):
    """The operation of a killed process is unknown. A broken line elsewhere is an error."""
    file = tmp_path / "actor.jsonl"
    with History(file, "actor") as history:
        history.invoke("claim").ok(claims=[])
    file.write_bytes(file.read_bytes()[:-5])
    assert [operation.event for operation in read_histories([file])] == ["unknown"]
    file.write_bytes(file.read_bytes() + b"\n")
    with pytest.raises(DamagedHistory, match=r"line 2 of actor\.jsonl"):
        read_histories([file])
