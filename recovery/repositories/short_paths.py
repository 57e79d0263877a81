"""Short paths: on PostgreSQL, the usual send, claim, finish and exchange are one statement each.

A short path may leave any task to the repository that has the whole rule, in the same transaction. So a condition here
may be stricter than that rule, and never weaker. Only the statement of `send` can wait for a row.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from functools import cache
from typing import Any, Final, NamedTuple

import sqlalchemy as sa
from sqlalchemy.dialects import postgresql

from recovery.model import states
from recovery.model.inputs.messages import NewMessage
from recovery.model.messages import QUESTION_ATTEMPTS, Claim
from recovery.model.validation import is_text_key
from recovery.model.workflows.steps import CALL_PREFIX
from recovery.repositories.base import Repository, check_count
from recovery.repositories.rows import NumberedRow
from recovery.repositories.tasks.claimable import ONE, Form, Search, SearchResult, SearchRow, claimable_tasks
from recovery.storage import topics
from recovery.storage.backends.compiled import built_once
from recovery.storage.backends.postgresql.sessions import PLANNER_SETTINGS, swap_settings
from recovery.storage.backends.sql import is_any
from recovery.storage.clock import NOW
from recovery.storage.schema import Tables
from recovery.storage.transactions import NeedsLongPath, allows_short_paths

FENCE_MAX: Final = 2**63 - 1
ZERO: Final[sa.ColumnElement[int]] = sa.literal_column("0")


class End(NamedTuple):
    """A claim that `may_end`, and its result as canonical JSON. `number` is that of its row, if it is known."""

    claim: Claim
    result: str
    number: int | None = None


class SentRow(NumberedRow):
    """A message that was just stored, at the time `now`."""

    now: float
    has_task: bool


class ClaimedRow(SearchRow):
    """A row of the search. `lease_until` is set if the tasks were claimed, and `written` counts the changed rows."""

    lease_until: float | None
    written: int


def may_end(claim: Claim) -> bool:
    """Whether to give a claim to a short path. The statement does not rely on the claim's key and message id."""
    if claim.key is not None or type(claim.message_id) is not str or claim.message_id.startswith(CALL_PREFIX):
        return False
    is_fence = type(claim.fence) is int and 0 <= claim.fence <= FENCE_MAX
    return is_fence and is_text_key(claim.task_id) and is_text_key(claim.owner)


def are_different(claims: Iterable[Claim]) -> bool:
    """Whether each claim is on a different task. If two share a task, their order matters."""
    task_ids = [str(claim.task_id) for claim in claims]
    return len(set(task_ids)) == len(task_ids)


class ShortPaths(Repository):
    """Runs the statements. `finish` and `claim` are only for a unit that `has_short_paths`."""

    def may_send(self, message: NewMessage) -> bool:
        """Whether to use `send`: only the message's times may be able to keep its task from being pending.

        In a caller's transaction, the planner is not set up for a lookup. A message with a random id needs none.
        """
        if not (self.unit.has_short_paths or (message.has_random_id and allows_short_paths(self.backend))):
            return False
        is_alone = message.key is None and message.parent is None and message.caller is None
        is_work = message.result is None and message.max_attempts != QUESTION_ATTEMPTS
        return is_alone and is_work and message.hops < self.settings.max_hops

    def send(self, message: NewMessage, inbox: Mapping[str, Any], task: Mapping[str, Any]) -> SentRow | None:
        """Store a message with these columns, and its task unless that is late. Return None for a duplicate."""
        values = {f"new_{name}": value for columns in (inbox, task) for name, value in columns.items()}
        delay = message.delay if message.run_at is None else 0.0
        times = {"delay": delay, "run_at": message.run_at, "expires_in": message.expires_in, "until": message.deadline}
        has_keep = message.keep is not None
        if has_keep:
            values["has_own_id"] = message.has_own_id()
        may_be_purged = not message.has_random_id
        statement = _send(self.tables, tuple(inbox), tuple(task), may_be_purged=may_be_purged, has_keep=has_keep)
        row = self.fetch_first(SentRow, statement, **values, **times)
        if row is not None and row.has_task:
            self.unit.announce(topics.of_queue(message.queue))
        return row

    def finish_for_caller(self, end: End) -> bool:
        """End a task that `may_end` in a caller's transaction. Return False, and change nothing, if it is unusual."""
        former_settings = swap_settings(self.connection, PLANNER_SETTINGS)
        return bool(self.finish([end], former_settings))

    def finish(self, ends: Sequence[End], former_settings: Mapping[str, str] | None = None) -> Collection[str]:
        """End the usual ones of different tasks as done, and return their ids. Locked ones are left.

        The same statement restores `former_settings`. The server has planned it by then.
        """
        by_number = all(end.number is not None for end in ends)
        settings = former_settings or {}
        statement = _finish(self.tables, tuple(settings), by_number=by_number)
        values = {"now": self.host_time(), "ends": _as_lines(ends), **settings}
        ((text, written, *_),) = self.backend.execute(self.connection, statement, values).rows
        if not text:
            return ()
        places = [int(place) for place in text.split()]
        check_count(written, 2 * len(places))
        self.unit.announce(topics.OUTBOX)
        return {ends[place - 1].claim.task_id for place in places}

    def claim(self, owner: str, search: Search, ends: Sequence[End] = ()) -> SearchResult | None:
        """Run the first statement of a search, and claim its tasks if no budget or further statement is involved.

        The same statement first finishes `ends`. If it cannot finish all of them, it changes nothing and returns None.
        """
        statement = claim_statement(self.tables, search.form(), has_ends=bool(ends))
        values = search.parameters() | ({"ends": _as_lines(ends), "count": len(ends)} if ends else {})
        if not (rows := self.fetch(ClaimedRow, statement, **values, by=owner, seconds=self.settings.lease_seconds)):
            return None
        result = SearchResult.of(rows, rows[0].lease_until)
        check_count(rows[0].written, (0 if result.lease_until is None else len(result.rows)) + 2 * len(ends))
        if ends:
            self.unit.announce(topics.OUTBOX)
        return result


def _as_lines(ends: Sequence[End]) -> str:
    """Return the parameter `:ends`. JSON would cost a worker of 500 slots a tenth of its time."""
    text = "\n".join([f"{number}\t{it.task_id}\t{it.owner}\t{it.fence}\t{result}" for it, result, number in ends])
    if text.count("\n") + text.count("\t") != 5 * len(ends) - 1:  # Neither text keys nor canonical JSON have these.
        raise NeedsLongPath
    return text


def _text(word: str) -> sa.ColumnElement[str]:
    return sa.literal_column(f"'{word}'", sa.Text)


def _value(column: sa.ColumnElement[Any]) -> sa.ScalarSelect[Any]:
    """Select from a part of the statement that has at most one row."""
    return sa.select(column).correlate(None).scalar_subquery()


def _count(rows: sa.CTE) -> sa.ScalarSelect[int]:
    return sa.select(sa.func.count()).select_from(rows).correlate(None).scalar_subquery()


@cache
def _send(
    tables: Tables, inbox_names: Sequence[str], task_names: Sequence[str], *, may_be_purged: bool, has_keep: bool
) -> sa.Executable:
    """The times are those of `NewMessage.times`. The clock is read after the wait for another sender.

    If a purge has just deleted this message, the statement's snapshot still has it, and also the old first fence. The
    task is then left to a new statement.
    """

    def parameters(table: sa.Table, names: Sequence[str]) -> dict[str, Any]:
        return {name: sa.bindparam(f"new_{name}", type_=table.c[name].type) for name in names}

    def seconds(name: str) -> sa.ColumnElement[float]:
        return sa.bindparam(name, type_=sa.Double)

    message = parameters(tables.inbox, inbox_names)
    insert = postgresql.insert(tables.inbox).values(message).on_conflict_do_nothing(index_elements=["task_id"])
    new = insert.returning(tables.inbox.c.number, NOW.label("now")).cte("message")
    available_at = sa.func.greatest(new.c.now + seconds("delay"), seconds("run_at"), type_=sa.Double)
    deadline = sa.func.coalesce(seconds("until"), available_at + seconds("expires_in"))
    values = parameters(tables.tasks, task_names) | {"number": new.c.number, "state": _text(states.PENDING)}
    values |= {"received_at": new.c.now, "available_at": available_at, "deadline": deadline}
    in_time = sa.select(*values.values()).where(deadline > available_at)
    if may_be_purged:
        old = tables.inbox.alias("old")
        purged = sa.select(old.c.number).where(old.c.task_id == message["task_id"]).scalar_subquery()
        in_time = in_time.where(purged.is_(None))
    stored = tables.tasks.c["number", "available_at", "keep"] if has_keep else [ONE]
    task = sa.insert(tables.tasks).from_select(list(values), in_time).returning(*stored).cte("task")
    answer = sa.select(new, sa.exists().select_from(task).label("has_task"))
    if has_keep:  # This is the row that `deletion_row` returns.
        has_own_id = sa.bindparam("has_own_id", type_=sa.Boolean)
        row = sa.select(task.c.number, task.c.available_at + task.c.keep, has_own_id, sa.false())
        answer = answer.add_cte(sa.insert(tables.deletions).from_select(list(tables.deletions.c), row).cte("deletion"))
    return built_once(answer)


def _valid_ends(tables: Tables, now: sa.ColumnElement[float], *, by_number: bool) -> sa.CTE:
    """Lock those tasks of `:ends` whose claim is valid (clause 4.1), and that have neither a key nor a caller."""
    inbox = tables.inbox
    task = tables.tasks.alias("e")
    split = sa.func.string_to_table(sa.bindparam("ends", type_=sa.Text), sa.literal_column("chr(10)"))
    lines = split.table_valued("line", with_ordinality="place", name="lines").render_derived()
    number, task_id, owner, fence, result = (
        sa.func.split_part(lines.c.line, sa.literal_column("chr(9)"), sa.literal_column(str(at))) for at in range(1, 6)
    )
    if by_number:  # After a restore, another task may have that number.
        stored_id = sa.select(inbox.c.task_id).where(inbox.c.number == task.c.number).correlate(task).scalar_subquery()
        is_its: Any = (task.c.number == sa.cast(number, sa.BigInteger)) & (stored_id == task_id)
    else:
        stored = sa.select(inbox.c.number).where(inbox.c.task_id == task_id).correlate(lines).scalar_subquery()
        is_its = task.c.number == stored
    valid = sa.select(task.c.number, task.c.reply_to).where(
        is_its,
        task.c.owner == owner,
        task.c.fence == sa.cast(fence, sa.BigInteger),
        task.c.lease_until > now,  # Only a running task has a lease.
        task.c.deadline > now,
        task.c.key.is_(None),
        task.c.caller.is_(None),
    )
    locked = valid.with_for_update(key_share=True, skip_locked=True).lateral("valid")
    ends = sa.select(lines.c.place, result.label("result"), locked).join_from(lines, locked, sa.true())
    return ends.cte("ends").prefix_with("MATERIALIZED")


def _clock() -> sa.ScalarSelect[float]:
    """Read the time once. Pass the result to all parts of a statement, which cannot have two CTEs of one name."""
    return _value(sa.select(NOW.label("now")).cte("clock").prefix_with("MATERIALIZED").c.now)


def _end(
    tables: Tables, ends: sa.CTE, now: sa.ColumnElement[float], *conditions: sa.ColumnElement[bool]
) -> sa.ColumnElement[int]:
    """End locked tasks as done, and store their replies. Count the rows that were written."""
    tasks = tables.tasks
    update = sa.update(tasks).where(is_any(tasks.c.number, _value(ends.c.number)), *conditions)
    update = update.values(state=_text(states.DONE), lease_until=sa.null(), ended_at=now)
    state = sa.case((ends.c.reply_to.is_(None), _text(states.KEPT)), else_=_text(states.PENDING))
    reply = {"number": ends.c.number, "recipient": ends.c.reply_to, "result": ends.c.result, "state": state}
    reply["available_at"] = now
    insert = sa.insert(tables.outbox).from_select(list(reply), sa.select(*reply.values()).where(*conditions))
    return _count(update.returning(ONE).cte("ended")) + _count(insert.returning(ONE).cte("replies"))


@cache
def _finish(tables: Tables, setting_names: Sequence[str], *, by_number: bool) -> sa.Executable:
    now = _clock()
    ends = _valid_ends(tables, now, by_number=by_number)
    # For an array, asyncpg would look up its type, and leave `jit` off in the caller's session.
    places = sa.func.string_agg(sa.cast(ends.c.place, sa.Text), _text(" "))
    settings = [sa.func.set_config(_text(name), sa.bindparam(name, type_=sa.Text), sa.true()) for name in setting_names]
    return built_once(sa.select(places.label("places"), _end(tables, ends, now).label("written"), *settings))


@cache
def claim_statement(tables: Tables, form: Form, *, has_ends: bool) -> sa.Executable:
    """Search, and claim the matches. With `has_ends`, first end all `:count` tasks of `:ends`, or do nothing.

    The search always has a row, so an answer without one says that nothing was done.
    """
    tasks = tables.tasks
    search: Any = claimable_tasks(tables, "postgresql", form)
    ended_count = ZERO
    if has_ends:
        ended_at = _clock()
        ends = _valid_ends(tables, ended_at, by_number=True)
        can_all_end = _count(ends) == sa.bindparam("count", type_=sa.Integer)
        search = sa.select(search.subquery("search")).where(can_all_end)
        ended_count = _end(tables, ends, ended_at, can_all_end)
    matches = search.cte("matches").prefix_with("MATERIALIZED")
    is_last_search = sa.false() if form.has_bookmark else matches.c.next_priority.is_(None)
    is_usual = sa.case((matches.c.number.is_(None), is_last_search), else_=matches.c.budget_usd.is_(None))
    now = sa.func.max(matches.c.now)
    usual = sa.select(now.label("now"), (now + sa.bindparam("seconds", type_=sa.Double)).label("lease_until"))
    claim = usual.having(sa.func.bool_and(is_usual), sa.func.min(matches.c.deadline) > now).cte("claim")
    lease_until = _value(claim.c.lease_until)
    update = sa.update(tasks).where(is_any(tasks.c.number, _value(matches.c.number)), lease_until.is_not(None))
    update = update.values(state=_text(states.RUNNING), owner=sa.bindparam("by", type_=sa.Text), resumes=ZERO)
    update = update.values(claimed_at=_value(claim.c.now), lease_until=lease_until)
    update = update.values(attempts=tasks.c.attempts + ONE, fence=tasks.c.fence + ONE)
    written = _count(update.returning(ONE).cte("claimed")) + ended_count
    return built_once(sa.select(matches, lease_until.label("lease_until"), written.label("written")))
