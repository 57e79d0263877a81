"""What the integration of an agent library may do with a running workflow (clause 11.35). The worker implements it."""

from __future__ import annotations

from contextlib import AbstractContextManager
from functools import partial
from typing import Any, NoReturn, Protocol

from recovery.model.workflows.once_arguments import Input
from recovery.model.workflows.step_inputs import DataObjects
from recovery.model.workflows.stored_steps import StoredSteps


class AgentReplay(Protocol):
    """One run of a handler, as its agents see it. Errors use a step's `label`, if it stands for the user's code."""

    runs: list[Any]
    """The agents' runs that are in progress, outermost first."""
    json_bytes_max: int

    @property
    def stored(self) -> StoredSteps:
        """The steps of earlier runs. Call `load` first."""

    async def load(self) -> None:
        """Read the stored steps, unless that was done."""

    async def take(
        self, name: str, call: partial[Any], label: str | None = None, inputs: dict[str, Input] | None = None
    ) -> Any:
        """Take a named `once` step. What its function changes in `inputs` is stored too."""

    async def record(
        self, name: str, call: partial[Any], value: str, label: str | None = None, *, is_lossy: bool = False
    ) -> None:
        """Store a value as if `take` had got it from that call. `is_lossy` says that it has lost changes."""

    def skip_to(self, name: str) -> None:
        """Count the stored steps before this one as replayed."""

    def enclosing_step(self) -> AbstractContextManager[None]:
        """Count what a block leaves in sessions towards the next step that `record` stores with a label."""

    def data_objects(self) -> DataObjects:
        """Return what tells the handler's data from its clients."""

    def set_last_attempt(self, *, is_last: bool) -> None:
        """Say whether a failure before the next stored step is permanent."""

    def fail(self, error: BaseException) -> NoReturn:
        """Fail the attempt in a way that neither an agent nor the handler can catch."""
