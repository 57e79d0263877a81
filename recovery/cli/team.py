"""The processes that `recovery work` starts: workers, the hourly purge, and the server of the metrics."""

from __future__ import annotations

import json
import mmap
import os
import signal
import socket
import sys
import time
from collections.abc import Callable
from contextlib import redirect_stdout, suppress
from dataclasses import asdict, dataclass, field, replace
from typing import Any, Final

from recovery import Claim, Queue, handlers
from recovery.cli.options import ID_CHARACTERS, message_name, one_line, opened_when_there
from recovery.model.states import FAILED
from recovery.storage.settings import is_service
from recovery.worker import Outcome, Worker, metrics
from recovery.worker.attempt import Interruption
from recovery.worker.loop import NO_ANSWER
from recovery.worker.processes import Job, Note

PURGE_SECONDS: Final = 3_600.0


@dataclass(frozen=True, kw_only=True)
class Team:
    """What the options of `recovery work` say. `handler` is made in each process anew."""

    handler: Callable[[Queue], handlers.Handler]
    queues: tuple[str, ...]
    concurrency: int
    timeout_seconds: float | None
    grace_seconds: float
    drain: bool
    once: bool
    owner: str | None
    url: str
    table_prefix: str
    settings: dict[str, Any]
    as_json: bool
    process_id: int = field(default_factory=os.getpid)
    has_failed: mmap.mmap = field(default_factory=lambda: mmap.mmap(-1, 1))
    """Whether a task has failed for good. Shared by all processes, also those that die."""

    def jobs(self, metrics_address: str | None) -> list[Job]:
        """Return what each process does."""
        jobs = [Job(self._worker(number), self._after_death) for number in range(1, self.concurrency + 1)]
        if not (self.drain or self.once or is_service(self.url)):
            jobs.append(purge_job(self.url, self.table_prefix))
        if metrics_address is not None:
            jobs.append(Job(lambda _: metrics.serve(self._open, metrics_address), every_seconds=1.0))
        return jobs

    def _open(self) -> Queue:
        return opened_when_there(Queue, self.url, self.table_prefix, **self.settings)

    def _worker(self, number: int) -> Callable[[Note], int]:
        owner = self.owner or f"{socket.gethostname()[:64]}-{self.process_id}"

        def run(note: Note) -> int:
            with self._open() as queue:
                report = self._printer(queue)
                with redirect_stdout(sys.stderr):
                    worker = Worker(
                        queue,
                        self.handler(queue),
                        owner=f"{owner}-{number}" if self.concurrency > 1 else owner,
                        queues=self.queues,
                        timeout_seconds=self.timeout_seconds,
                        grace_seconds=self.grace_seconds,
                        report=report,
                        on_claim=lambda claim: note.write(b"" if claim is None else noted(claim)),
                        on_stuck=lambda claim, interruption: kill_group(note, claim, interruption),
                    )
                    worker.run(drain=self.drain, once=self.once)
            return 0

        return run

    def _after_death(self, note: bytes, name: str) -> int:
        """End the attempt of a process that was killed."""
        claim, interruption = read_note(note, name)
        with self._open() as queue:
            outcome = Worker(queue, lambda _: None, owner=claim.owner).end_interrupted(claim, interruption)
            self._printer(queue)(outcome)
        return 0

    def _printer(self, queue: Queue) -> Callable[[Outcome], None]:
        output = sys.stdout

        def report(outcome: Outcome) -> None:
            if outcome.state == FAILED:
                self.has_failed[0] = 1
            # Who waits for the end of the command needs no times.
            at = "" if self.drain or self.once else time.strftime("%H:%M:%S  ")
            text = json.dumps(asdict(outcome)) if self.as_json else at + outcome_text(queue, outcome)
            print(text, file=output, flush=True)

        return report


def purge_job(url: str, table_prefix: str) -> Job:
    """Return the job that deletes old tasks every hour."""

    def purge(_: Note) -> int:
        with opened_when_there(Queue, url, table_prefix) as queue, suppress(*NO_ANSWER):  # In an hour, it goes on.
            queue.purge()
        return 0

    return Job(purge, every_seconds=PURGE_SECONDS, start_at=time.monotonic() + PURGE_SECONDS / 60)


def noted(claim: Claim, interruption: Interruption | None = None) -> bytes:
    """What a worker notes while a handler runs: the claim, and why it has to be killed."""
    fields = asdict(replace(claim, payload=None, checkpoint=None))
    end = None if interruption is None else asdict(interruption)
    return json.dumps({"claim": fields, "end": end}, ensure_ascii=False).encode()


def read_note(note: bytes, name: str) -> tuple[Claim, Interruption]:
    """Return the claim of a process that died, and why. `name` is that of the signal, empty if we have sent it."""
    fields: dict[str, Any] = json.loads(note)
    killed = {"kind": "failed", "reason": f"the process of the handler was ended by {name}"}
    end = fields["end"] or (killed if name else {"kind": "released", "reason": "released"})
    return Claim(**fields["claim"]), Interruption(**end)


def kill_group(note: Note, claim: Claim, interruption: Interruption) -> None:
    """End this process and all that its handler has started. The parent then ends the attempt."""
    note.write(noted(claim, interruption))
    os.killpg(0, signal.SIGKILL)


def outcome_text(queue: Queue, outcome: Outcome) -> str:
    """What is printed for one task. If it has failed, also how to find out more."""
    try:
        name = message_name(queue, outcome.task_id)
    except NO_ANSWER:  # The outcome itself is stored.
        name = outcome.task_id[:ID_CHARACTERS]
    text = f"{outcome.state:<7}  {name}"
    text += f"  attempt {outcome.attempt}: {one_line(outcome.error)}" if outcome.error else ""
    return f"{text}\n         See: recovery show {outcome.task_id[:12]}" if outcome.state == FAILED else text
