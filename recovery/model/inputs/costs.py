"""Validate and format the costs and budgets of tasks. All amounts are in US dollars."""

from __future__ import annotations

from contextlib import suppress
from dataclasses import dataclass
from decimal import Decimal
from functools import partial
from typing import Final

from recovery.errors import InvalidEnvelope
from recovery.model.fields import Rule
from recovery.model.messages import Claim

USD_MAX: Final = 1_000_000_000
BUDGET_USD_MIN: Final = 0.000_001
DIGITS: Final = 9
"""The number of decimal places to which cost totals are rounded.

Without rounding, ten costs of 0.1 would add up to slightly less than a budget of 1.
"""


@dataclass(frozen=True, slots=True)
class RunCost:
    """The cost so far of one run of a handler or an agent.

    `usd` is None if the cost is unknown. `run` is the id of the run.
    """

    claim: Claim
    run: str
    usd: float | None


@dataclass(frozen=True, slots=True)
class RequestCost:
    """The total cost of a request, which is a task together with all its descendants.

    `usd` is None if no cost was reported. `unknown_runs` counts the agent runs that reported no cost. They do not count
    against the budget.
    """

    usd: float | None = None
    unknown_runs: int = 0
    budget_usd: float | None = None

    @property
    def is_spent(self) -> bool:
        """Whether the request has used up its budget. False if it has no budget."""
        return self.budget_usd is not None and (self.usd or 0.0) >= self.budget_usd

    def spent_reason(self) -> str:
        """Return the failure reason for a task whose budget is used up."""
        cost = dollars(self.usd or 0.0)
        budget = dollars(self.budget_usd or 0.0)
        return f"budget spent: the request has cost {cost}, and its budget is {budget}"

    def __str__(self) -> str:
        text = f"{cost_text(self.usd, self.unknown_runs) or 'nothing reported'} for the request"
        if self.budget_usd is not None:
            text += f", of a budget of {dollars(self.budget_usd)}"
        if self.unknown_runs:
            runs = "1 run has" if self.unknown_runs == 1 else f"{self.unknown_runs} runs have"
            text += f"; {runs} reported no cost"
            text += "" if self.budget_usd is None else ", which is not counted against the budget"
        return text


def checked_usd(value: object, name: str, low: float = 0) -> float:
    """Return a dollar amount as a float. Raises InvalidEnvelope unless it is between `low` and one billion."""
    if isinstance(value, int | float | Decimal) and not isinstance(value, bool):
        with suppress(OverflowError, ValueError):
            if low <= (usd := float(value)) <= USD_MAX:  # False for NaN, too.
                return usd + 0.0
    span = f"from {low:f} to {USD_MAX:,}".replace("0.000000", "0")
    raise InvalidEnvelope(f"{name} must be a number of US dollars {span}, such as 2.5.", field=name, limit=USD_MAX)


COST: Final = Rule(checked_usd, {"type": "number", "minimum": 0, "maximum": USD_MAX})
BUDGET: Final = Rule(partial(checked_usd, low=BUDGET_USD_MIN), COST.schema | {"minimum": BUDGET_USD_MIN})


def run_of_handler(task_id: str, first_fence: int) -> str:
    """Return an id for one run of a Python handler, to record what that run costs."""
    return f"{task_id}:{first_fence}"


def dollars(usd: float) -> str:
    """Format a dollar amount with two decimal places, or with up to six if it is less than a cent."""
    return f"${usd:,.2f}" if usd == 0 or usd >= 0.01 else f"${max(usd, BUDGET_USD_MIN):f}".rstrip("0")


def cost_text(usd: float | None, unknown_runs: int) -> str:
    """Format a total cost for display. Return an empty string if no cost was reported.

    Runs with an unknown cost are shown as `unknown`, never as zero.
    """
    if unknown_runs:
        return f"{dollars(usd)} + unknown" if usd else "unknown"
    return "" if usd is None else dollars(usd)
