"""Lays out a top-level task and its descendants as a tree, with a bar for each task on a shared time axis."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from recovery.model.messages import Task
from recovery.model.states import DONE, FAILED, RUNNING
from recovery.operations.listing import children_by_parent, cost_of

BAR_PERCENT_MIN: Final = 0.8


@dataclass(frozen=True, slots=True)
class Branch:
    """One task's row in the timeline of a workflow.

    The row has two bars: `life` spans the task's whole lifetime, and `work` spans its last attempt. Each bar is a
    (start, width) pair, in percent of the time axis.
    """

    task: Task
    depth: int
    seconds: float
    cost: str
    life: tuple[float, float]
    work: tuple[float, float] | None


@dataclass(frozen=True, slots=True)
class Tree:
    """The timeline of a top-level task and its descendants, with their overall duration and total cost.

    `branches` has one row for each task, with children after their parent.
    """

    branches: list[Branch]
    seconds: float
    cost: str


def tree_of(chain: Sequence[Task], now: float) -> Tree:
    """Build the timeline of a top-level task and its descendants. `chain` lists these tasks, and must not be empty."""
    start = min(task.received_at for task in chain)
    seconds = max(max(task.ended_at or now for task in chain) - start, 0.001)

    def bar(begin: float, end: float) -> tuple[float, float]:
        width = max(100 * (end - begin) / seconds, BAR_PERCENT_MIN)
        return round(min(100 * (begin - start) / seconds, 100 - width), 2), round(width, 2)

    children = children_by_parent(chain)
    branches = []
    stack = [(task, 0) for task in reversed(children[None])]  # A chain can be too deep for recursion.
    while stack:
        task, depth = stack.pop()
        end = task.ended_at or now
        claim = task.started_at
        work = bar(claim, end) if claim is not None and task.state in (RUNNING, DONE, FAILED) else None
        branches.append(Branch(task, depth, end - task.received_at, cost_of([task]), bar(task.received_at, end), work))
        stack += [(child, depth + (child.retry_of is None)) for child in reversed(children.get(task.task_id, []))]
    return Tree(branches, seconds, cost_of(chain))
