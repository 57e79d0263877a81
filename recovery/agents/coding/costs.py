"""What each run of a coding agent has cost, and how much the next one may spend."""

from __future__ import annotations

import json
from collections.abc import Sequence
from contextlib import suppress
from itertools import pairwise
from pathlib import Path
from typing import Any, Final

from recovery import handlers
from recovery.agents.coding.conversation import Conversation
from recovery.agents.coding.profiles import Profile
from recovery.agents.programs.runs import read_stream
from recovery.agents.programs.step_commands import write_json
from recovery.agents.reports import Report
from recovery.handlers import Failed
from recovery.model.exchange import Exchange
from recovery.model.inputs.costs import BUDGET_USD_MIN, DIGITS, USD_MAX, RequestCost, RunCost, dollars
from recovery.model.messages import Claim
from recovery.queue import Queue
from recovery.worker.loop import logger

SETTLED: Final = "cost.json"
"""The file in a run's folder that has its cost. Later runs change the total of the session from which that comes."""


class Spending:
    """The costs that one attempt learns of: those of its own runs, and of the run that an earlier attempt has left."""

    def __init__(self, queue: Queue, claim: Claim, conversation: Conversation, profile: Profile, name: str) -> None:
        self._queue = queue
        self._claim = claim
        self._conversation = conversation
        self._profile = profile
        self._name = name
        self._costs: dict[str, float | None] = {}

    def begin(self, run: Path) -> None:
        """Note that a run has begun. Its cost stays unknown unless somebody sees its end."""
        self._report(run, None, is_new=False)

    def settle(self, run: Path, report: Report, session: str | None) -> float | None:
        """Report and return the cost of a run that has ended. This may be repeated, also by a later attempt."""
        with suppress(OSError, ValueError, LookupError):
            return self._report(run, json.loads(read_stream(run / SETTLED))["usd"], is_new=False)
        before = 0.0 if session is None else self._conversation.session_cost_usd(session)
        total = report.cost_usd
        if total is None and session is not None and (saved := self._profile.saved_cost(session) or 0.0) > before:
            total = saved
        usd = _own_cost(report, total, before)
        with suppress(OSError):
            write_json(run / SETTLED, {"usd": usd})
        if session is not None and total:
            self._conversation.record(session, total)
        if usd is None and self._claim.budget_usd is not None:
            warning = "Warning: Task %s has a budget, but this run cannot be counted against it: %s reported no cost."
            logger.warning(warning, self._claim.task_id[:12], self._name)
        return self._report(run, usd, is_new=True)

    def limited(self, arguments: Sequence[str]) -> list[str]:
        """Return the user's arguments with what is left of the budget as a limit. Raises Failed if nothing is left."""
        if (cost := self._request_cost()) is None or cost.budget_usd is None:
            return list(arguments)
        if cost.is_spent:
            raise Failed(cost.spent_reason(), retryable=False)
        left = max(cost.budget_usd - (cost.usd or 0.0), BUDGET_USD_MIN)
        option = self._profile.budget_option
        if option is None or _own_limit(arguments, option) <= left:
            return list(arguments)
        return [*arguments, option, f"{left:f}".rstrip("0").rstrip(".")]  # The last one counts.

    def stop_at_budget(self, run: Path, report: Report) -> Failed:
        """Return the failure of a run that has stopped at a limit. Another attempt would spend as much again."""
        if (cost := self._request_cost()) is not None and cost.is_spent:
            return Failed(cost.spent_reason(), retryable=False)
        spent = "" if (usd := self._costs.get(run.name)) is None else f", after {dollars(usd)}"
        return Failed(f"{self._name} has stopped at its budget{spent}", report.error, retryable=False)

    def _request_cost(self) -> RequestCost | None:
        """Return the cost of a request that has a budget, including what this attempt has learnt."""
        if self._claim.budget_usd is None:
            return None
        if costs := [RunCost(self._claim, run, usd) for run, usd in self._costs.items()]:
            self._queue.runtime.exchange(Exchange(self._claim.owner, costs=costs))
        return self._queue.explain(self._claim.task_id).cost

    def _report(self, run: Path, usd: Any, *, is_new: bool) -> float | None:
        # The agent's shell can write the file, and an amount that is refused would hold up the ending.
        amount = float(min(usd, USD_MAX)) if type(usd) in (int, float) and usd >= 0 else None
        self._costs[run.name] = amount
        if (attempt := handlers.current.get()) is not None:
            attempt.set_cost(run.name, amount, is_new=is_new)
        return amount


def _own_cost(report: Report, total: float | None, before: float) -> float | None:
    """Return what a run itself has cost, given the totals of its session after and before it."""
    if report.run_cost_usd is not None:
        return report.run_cost_usd
    if total is None:
        return None if report.began or report.answer is not None else 0.0
    return round(total - before, DIGITS) if total >= before else total  # Else the agent has begun to count anew.


def _own_limit(arguments: Sequence[str], option: str) -> float:
    """Return the limit that the user has given the agent. One that is no number is left for the agent to refuse."""
    words = [part for word in arguments for part in (word.split("=", 1) if word.startswith(f"{option}=") else [word])]
    values = [value for word, value in pairwise(words) if word == option]
    try:
        return float(values[-1] if values else "inf")
    except ValueError:
        return 0.0
