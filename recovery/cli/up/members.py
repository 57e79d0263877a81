"""Keep the members of a team running, each in a process of its own."""

from __future__ import annotations

import signal
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from functools import partial
from typing import Final, Generic, TypeVar

from recovery.cli.command import Options
from recovery.cli.commands.work import WorkOptions
from recovery.cli.options import with_variables
from recovery.cli.output.terminal import print_error
from recovery.cli.up.output import Output
from recovery.errors import RecoveryError
from recovery.worker.pool.processes import KILL_SECONDS, POLL_SECONDS, Job, Note, Processes

REPAIR_SECONDS: Final = 3.0
Kind_co = TypeVar("Kind_co", bound=Options, covariant=True)


@dataclass(frozen=True)
class Member(Generic[Kind_co]):
    """A command that `up` runs. `place` names the file and the heading of its table, for errors."""

    name: str
    options: Kind_co
    place: str = ""
    environment: Mapping[str, str] = field(default_factory=dict, repr=False)
    restarts: bool = True
    """Whether it is started again after it has ended by itself."""
    is_essential: bool = False
    """Whether an error that it raises ends all members."""

    @contextmanager
    def applied(self) -> Iterator[Kind_co]:
        """Yield its options, with its environment and its schema in force."""
        with with_variables(self.environment), self.options.applied():
            yield self.options


class Members(Processes):
    """A process for each member, which looks after its own processes as it does outside a team.

    `remark` follows the error of a member that will start again.
    """

    _is_urgent = False

    def __init__(self, members: Sequence[Member[Options]], remark: str = "") -> None:
        self._remark = remark
        self._names = {Job(partial(self._run, member), restarts=member.restarts): member.name for member in members}
        graces = [member.options.grace for member in members if isinstance(member.options, WorkOptions)]
        super().__init__(list(self._names), grace_seconds=max(graces, default=0) + KILL_SECONDS)

    def _run(self, member: Member[Options], _: Note) -> int:
        try:
            with member.applied() as options:  # Not a new program, so that no list of processes shows a password.
                return options.run()
        except (RecoveryError, OSError) as error:  # It may get repaired, and the others go on meanwhile.
            if member.is_essential:
                raise
            print_error(f"{error} {self._remark}".rstrip())
            time.sleep(REPAIR_SECONDS)
            return 1

    def _pause(self) -> None:
        if self._is_urgent:  # Repeated, because a member ignores one that comes within a second of its first.
            self._signal_all(signal.SIGTERM)
        self._wait(POLL_SECONDS)

    def _wait(self, seconds: float) -> None:
        time.sleep(seconds)

    def _end_now(self) -> None:
        self._is_urgent = True  # A killed member could not give its tasks back, so it gets a second signal instead.


class NamedMembers(Members):
    """The same, with the name of a member before each line that it prints."""

    def __init__(self, members: Sequence[Member[Options]]) -> None:
        self._output = Output([member.name for member in members])
        super().__init__(members)

    def _run(self, member: Member[Options], note: Note) -> int:
        self._output.speak_as(member.name)
        return super()._run(member, note)

    def _wait(self, seconds: float) -> None:
        self._output.relay(seconds)

    def _after(self, job: Job, code: int) -> None:
        super()._after(job, code)
        self._output.flush(self._names[job])
        if not (self._signal or job.is_over):
            cause = f"signal {-code}" if code < 0 else f"exit code {code}"
            self._output.say(self._names[job], f"Exited with {cause}. Restarting.")

    def _report_kill(self, number: int) -> None:
        """Leave it to `_after`, which names the member."""
