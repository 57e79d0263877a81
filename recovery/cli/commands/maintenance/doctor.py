"""`recovery doctor`."""

from __future__ import annotations

import json
import sys
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import redirect_stdout
from dataclasses import asdict
from typing import Annotated, Final

import typer

from recovery import Queue, RecoveryError, handlers
from recovery.cli.options import AsJson, Database
from recovery.cli.output.progress import ProgressBar
from recovery.cli.output.terminal import wrapped
from recovery.model.encoding.display import one_line, quoted_text
from recovery.model.labels import label
from recovery.model.suggestions import suggested
from recovery.operations.doctor import Finding, count_needing_other_keys
from recovery.queue import database_runtime
from recovery.short_ids import short_id
from recovery.storage.dry_run import withhold_until_exit
from recovery.storage.moves import marks

NEW_SENDS: Final = (
    "Open tasks of {name!r} that would send a new message before a stored step: {count}. They may have sent it with "
    "other content before."
)
AppName = Annotated[
    str | None,
    typer.Option(
        "--app",
        metavar="MODULE:NAME",
        help="Check the database of this App, and replay the open requests against it.",
    ),
]
HandlerName = Annotated[
    str | None, typer.Option("--handler", metavar="MODULE:FUNCTION", help="Replay them against this handler.")
]
Queues = Annotated[
    list[str] | None,
    typer.Option("--queue", metavar="NAME", help="The queue that the App or handler serves. Can be repeated."),
]


def doctor(
    *,
    app: AppName = None,
    handler: HandlerName = None,
    queues: Queues = None,
    database: Database,
    as_json: AsJson = False,
) -> None:
    """Diagnose problems with the database, and suggest how to fix them.

    Before a deploy, use --app or --handler to list the unfinished workflows that would fail or behave differently with
    the new code. This runs the new code against the stored results of each workflow's completed steps. It takes no new
    steps and changes no task, but any other code between the steps really runs. It also counts the open tasks that need
    an encryption key other than the first.

    The exit code is 0 if nothing is wrong, 1 if there are warnings, and 2 if there are errors. With --app or --handler,
    only the warnings of the replay count, so that a failed task or a backlog does not stop a deploy.
    """
    if (app and handler) or (queues and not (app or handler)):
        raise typer.BadParameter("Specify the code with either --app or --handler. --queue needs one of them.")
    has_code = bool(app or handler)
    findings: list[Finding] = []
    of_replay: list[Finding] = []
    try:
        with database.open(**({"principal": "recovery doctor"} if has_code else {})) as queue:
            findings = queue.doctor()
            if has_code and not _tasks_are_elsewhere(queue):
                of_replay = list(_rehearsal_findings(queue, app, handler, queues))
    except RecoveryError as error:
        findings.append(Finding("error", str(error), ""))
    findings += of_replay
    for finding in findings:
        repair = f"\n         {finding.command}" if finding.command else ""
        text = wrapped(f"{finding.severity:<7}  {one_line(finding.sentence)}", indent_cells=9) + repair
        print(json.dumps(asdict(finding)) if as_json else text)
    if not (findings or as_json):
        print("No problems found.", file=sys.stderr)
    if any(finding.severity == "error" for finding in findings):
        raise typer.Exit(2)
    warnings = of_replay if has_code else findings
    if warnings:
        raise typer.Exit(1)


def _tasks_are_elsewhere(queue: Queue) -> bool:
    stored = database_runtime(queue).read(lambda connection: marks.read(connection, queue.settings.tables))
    return stored.departure is not None or stored.awaited_source is not None


def _rehearsal_findings(
    queue: Queue, app: str | None, handler: str | None, queues: Sequence[str] | None
) -> Iterator[Finding]:
    """Check whether unfinished workflows would survive a deploy, by replaying them with the new code.

    Yield a finding for each one that would fail, would behave differently, or could not be checked. Then print a
    summary.
    """
    from recovery.cli.input.apps import load_app  # These are slow to import.
    from recovery.worker.worker import Worker
    from recovery.worker.workflows.rehearsal import CANNOT_TELL, DIFFERS, FAILS, GOES_ON, OWNER, rehearse

    outcomes: Counter[str] = Counter()
    partly_checked = 0
    new_sends: Counter[str] = Counter()
    with redirect_stdout(sys.stderr), ProgressBar() as bar:
        withhold_until_exit()  # The code's threads and exit handlers may outlive the replay.
        code = load_app(app) if app else handlers.load(str(handler))
        for prediction in rehearse(queue, code, queues):
            task = prediction.task
            verdict = {FAILS: " would fail", CANNOT_TELL: ": cannot tell"}.get(prediction.outcome, " would differ")
            outcomes[prediction.outcome] += 1
            partly_checked += prediction.unchecked > 0
            if prediction.has_new_send:
                new_sends[task.function or task.queue] += 1
            bar.update(f"{outcomes.total():,} replayed")
            if prediction.outcome != GOES_ON:
                sentence = f"{quoted_text(label(task))} in {task.queue!r}{verdict}: {prediction.reason}"
                command = suggested("show", short_id(task.task_id))
                yield Finding("error" if prediction.outcome == FAILS else "warning", sentence, command)
    counts = f"{outcomes[GOES_ON]} would continue, {outcomes[DIFFERS]} would differ, {outcomes[FAILS]} would fail."
    counts += f" Cannot tell: {outcomes[CANNOT_TELL]}." * bool(outcomes[CANNOT_TELL])
    partly = f" {partly_checked} would take a new step first; their later steps were not checked." * bool(
        partly_checked
    )
    print(wrapped(f"Open tasks with steps: {outcomes.total()}. {counts}{partly}"), file=sys.stderr)
    for name, count in new_sends.items():
        print(wrapped(one_line(NEW_SENDS.format(name=name, count=count))), file=sys.stderr)
    groups = Worker(queue, code, queues=queues, owner=OWNER).slots
    if encryptions := [mark for slots in groups for callee in slots.callees for mark in callee.encryption_marks]:
        names = [name for slots in groups for name in slots.queues]
        count = database_runtime(queue).read(
            lambda connection: count_needing_other_keys(connection, queue.settings.tables, names, encryptions)
        )
        print(f"Open tasks that need an encryption key other than the first: {count}.", file=sys.stderr)
