"""A call of a function with `batch=` that runs several tasks, and succeeds for all or for none (clause 4.42)."""

from __future__ import annotations

import json
from collections.abc import Callable, Sequence
from dataclasses import replace
from operator import is_not
from typing import Any, Final

from recovery import handlers
from recovery.errors import InvalidEnvelope
from recovery.model.exchange import LOST, Exchange
from recovery.repositories.sql.tasks.exchanging import ExchangeSql
from recovery.storage.log import warn_once
from recovery.worker import endings
from recovery.worker.execution.attempt import Attempt, Ending, Kind

WRONG_RESULT: Final = (
    "{name} has batch=, so it must return None, or a list with one value for each item. It returned {returned}."
)
REORDERED: Final = (
    "{name} reordered its list of items, so its results cannot be matched to their tasks, which now run one by one. "
    "Sort a copy with sorted(), and return the results in the order of the list."
)


class NotForAll(Exception):
    """Rolls back a merged call, because some of its tasks cannot be finished now."""


class MergedCall(Attempt):
    """Stands for the attempts of several tasks while their call runs. It has their slot, timeout and session.

    Each task keeps its own attempt, whose claim is renewed and whose outcome is stored.
    """

    is_merged = True
    needs_renewal = False
    is_split = False
    """Whether the call has ended without an outcome for its tasks, so that they must run again."""
    is_postponed = False
    error_origin: str | None = None
    """The class and location of the exception that split the call, if there was one."""

    def __init__(self, members: Sequence[Attempt], now: float) -> None:
        self._members = members
        first = members[0]
        name = first.callee.list_name
        items = [item for member in members for item in member.claim.payload[name]]
        # Copy the arguments: if the function changes them and then raises, the next call must get the originals.
        payload = json.loads(json.dumps({**first.claim.payload, name: items}))
        super().__init__(replace(first.claim, payload=payload), first.callee, now, first.interrupts.is_worker_stopping)
        self.has_waited = any(member.has_waited for member in members)
        self.reports = first.reports
        self.doubted: set[Attempt] = set()
        """The attempts that could not be finished, and whose claims have probably been lost."""
        self.results: list[Ending] = []
        """The outcome of each task, once the function has returned a valid result."""
        self._items: list[Any] = []
        self._items_before: list[Any] = []

    @property
    def members(self) -> Sequence[Attempt]:
        return self._members

    def notice_arguments(self, args: list[Any], kwargs: dict[str, Any]) -> None:
        """Also remember the order of the list that the function receives."""
        super().notice_arguments(args, kwargs)
        self._items = args[0] if args else kwargs[str(self.callee.list_name)]
        self._items_before = list(self._items)

    def divide_result(self, result: Any, ending_of: Callable[[Attempt, Any], Ending]) -> None:
        """Give each task its part of the function's result, in `results`. Raises InvalidEnvelope."""
        check_result(self, result)
        is_reordered = len(self._items) == len(self._items_before) and any(map(is_not, self._items, self._items_before))
        if result is not None and is_reordered and set(map(id, self._items)) == set(map(id, self._items_before)):
            warn_once(REORDERED.format(name=self.callee.name))
            raise InvalidEnvelope(REORDERED.format(name=self.callee.name), field="result")
        results = []
        start = 0
        for member in self._members:
            end = start + (member.item_count or 0)
            results.append(ending_of(member, None if result is None else result[start:end]))
            start = end
        self.results = results

    def notice_refusal(self, refusal: Ending) -> None:
        """If the gate has found claims lost, let the other tasks run without those."""
        if refusal.kind is Kind.LOST:
            self.doubted.update(member for member in self._members if member.has_lost_claim())
            self.is_split = True

    def finish_in_session(self, repository: ExchangeSql, *, has_undone_work: bool) -> None:
        """Finish all tasks in the call's session. Raises NotForAll if a claim is lost, or a task is locked."""
        if has_undone_work:  # The function may have meant to skip only one item.
            raise NotForAll
        updates = []
        for ending in self.results:
            assert ending.update is not None
            ending.update.may_be_done = not ending.update.result.isascii()
            updates.append(ending.update)
        numbers = {member.claim.task_id: member.number for member in self._members if member.number is not None}
        answers = repository.finish_together(Exchange(self.claim.owner, updates, numbers=numbers))
        if not all(answer.has_finished for answer in answers):
            pairs = zip(self._members, answers, strict=True)
            self.doubted.update(member for member, answer in pairs if answer.state == LOST)
            raise NotForAll

    def notice_end(self, error: BaseException | None, *, is_interrupted: bool) -> None:
        """Decide whether the tasks must run again in smaller calls, or else share the outcome of this one."""
        self.is_postponed = endings.is_postponement(error)
        # Once COMMIT has been sent, another call could store the effects twice.
        self.is_split = not (is_interrupted or self.session.has_sent_commit or self.is_postponed)
        if self.is_split and error is not None and not isinstance(error, NotForAll):
            self.error_origin = handlers.origin(error)

    def parts(self) -> list[Sequence[Attempt]]:
        """Return the groups in which to try the tasks again: with and without the doubted ones, or else the halves."""
        members = self._members
        if 0 < len(self.doubted) < len(members):
            doubted = [member for member in members if member in self.doubted]
            return [doubted, [member for member in members if member not in self.doubted]]
        return [members[: len(members) // 2], members[len(members) // 2 :]]

    def member_endings(self, ending: Ending) -> list[Ending]:
        """Return the outcome of each task of a call that was not split, given the outcome of the call."""
        if self.results and ending is self.results[0]:
            return self.results
        return [
            replace(ending, update=ending.update and replace(ending.update, claim=member.claim))
            for member in self._members
        ]


def check_result(attempt: Attempt, result: Any) -> None:
    """Raise InvalidEnvelope unless a function with `batch=` has returned None, or one value for each of its items."""
    if result is None or (isinstance(result, list) and attempt.item_count in (None, len(result))):
        return
    returned = f"an object of type {type(result).__name__}"
    if hasattr(result, "tolist"):
        returned += ", so call its tolist()"
    if isinstance(result, list):
        returned = f"a list of {len(result)} for a list of {attempt.item_count}"
    raise InvalidEnvelope(WRONG_RESULT.format(name=attempt.callee.name, returned=returned), field="result")
