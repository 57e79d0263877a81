"""Runs each command of `recovery up`, such as a worker, in its own process, and restarts those that exit."""

from __future__ import annotations

import signal
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from functools import partial
from typing import Final, Generic, TypeVar

from recovery.cli.command import CommandOptions
from recovery.cli.commands.work import WorkOptions
from recovery.cli.options import with_variables
from recovery.cli.output.terminal import print_error
from recovery.cli.up.output import Output
from recovery.errors import RecoveryError
from recovery.worker.pool.processes import KILL_SECONDS, POLL_SECONDS, Job, Processes, ProcessNote

REPAIR_SECONDS: Final = 3.0
Kind_co = TypeVar("Kind_co", bound=CommandOptions, covariant=True)


@dataclass(frozen=True)
class Member(Generic[Kind_co]):
    """One command that `recovery up` runs, such as a worker or the HTTP service.

    `place` says where it is defined in the TOML file, for error messages.
    """

    name: str
    options: Kind_co
    place: str = ""
    environment: Mapping[str, str] = field(default_factory=dict, repr=False)
    restarts: bool = True
    """Whether the member is restarted after it exits on its own."""
    is_essential: bool = False
    """Whether an error raised by this member stops all members."""

    @contextmanager
    def applied(self) -> Iterator[Kind_co]:
        """Set this command's environment variables and database schema during a `with` block. Yield its options."""
        with with_variables(self.environment), self.options.applied():
            yield self.options


class Members(Processes):
    """Runs each command of `recovery up`, such as a worker or the HTTP service, in its own supervised process.

    Each command manages its own child processes.
    """

    _is_urgent = False

    def __init__(self, members: Sequence[Member[CommandOptions]], remark: str = "") -> None:
        # This is appended to the error message of a member that is about to be restarted.
        self._remark = remark
        self._names = {Job(partial(self._run, member), restarts=member.restarts): member.name for member in members}
        graces = [member.options.grace for member in members if isinstance(member.options, WorkOptions)]
        super().__init__(list(self._names), grace_seconds=max(graces, default=0) + KILL_SECONDS)

    def _run(self, member: Member[CommandOptions], _: ProcessNote) -> int:
        try:
            with member.applied() as options:  # Run without exec, so that no password appears in the process list.
                return options.run()
        except (RecoveryError, OSError) as error:  # The cause may get fixed, so the other members keep running.
            if member.is_essential:
                raise
            print_error(f"{error} {self._remark}".rstrip())
            time.sleep(REPAIR_SECONDS)
            return 1

    def _pause(self) -> None:
        if self._is_urgent:  # Keep signalling, because a member ignores signals for a second after the first one.
            self._signal_all(signal.SIGTERM)
        self._wait(POLL_SECONDS)

    def _wait(self, seconds: float) -> None:
        time.sleep(seconds)

    def _end_now(self) -> None:
        self._is_urgent = True  # Send a second SIGTERM instead of SIGKILL, so members can release their tasks.


class NamedMembers(Members):
    """Runs each command of `recovery up` in its own process, and prefixes its output lines with the command's name."""

    def __init__(self, members: Sequence[Member[CommandOptions]]) -> None:
        self._output = Output([member.name for member in members])
        super().__init__(members)

    def _run(self, member: Member[CommandOptions], note: ProcessNote) -> int:
        self._output.redirect_output(member.name)
        return super()._run(member, note)

    def _wait(self, seconds: float) -> None:
        self._output.relay(seconds)

    def _after(self, job: Job, code: int) -> None:
        super()._after(job, code)
        self._output.flush(self._names[job])
        if not (self._signal or job.is_over):
            cause = f"signal {-code}" if code < 0 else f"exit code {code}"
            self._output.print_line(self._names[job], f"Exited with {cause}. Restarting.")

    def _report_kill(self, number: int) -> None:
        """Suppress the base class's message about a killed process. `_after` prints one with the process's name."""
