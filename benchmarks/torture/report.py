"""What a torture came to: numbers for programs, a text for people, and the files of `--out`."""

from __future__ import annotations

import importlib.util
import json
import textwrap
from collections import Counter
from collections.abc import Mapping
from dataclasses import asdict
from pathlib import Path
from typing import Any

from recovery.testing.evidence import Evidence

from ..harness.measure import say
from .run import Outcome

FINDINGS_MAX = 50
FAULTS = {
    "kill": ("kills", "processes killed"),
    "exit": ("exits", "exits at a COMMIT"),
    "stop": ("stops", "processes frozen"),
    "cut": ("cuts", "answers lost"),
    "terminate": ("terminations", "terminations of sessions"),
    "crash": ("crashes", "server crashes"),
    "full": ("full_disks", "full disks"),
    "tenant": ("tenant_pauses", "pauses of a tenant"),
    "jump": ("clock_jumps", "wrong clocks"),
}
"""For each kind of fault: its field in JSON, and its label."""
LEASING = ("claim", "renew", "resume", "claim_reply", "renew_reply")


def facts(outcome: Outcome) -> dict[str, Any]:
    """The report as one JSON object."""
    run, events = outcome.verdict.evidence, outcome.events
    acknowledged = {call.answered["task_id"] for call in run.answered("receive")}
    unknown = [call for call in run.operations if call.event == "unknown"]
    return {
        "seed": outcome.seed,
        "backend": outcome.backend,
        "seconds": outcome.seconds,
        **{name: sum(event.kind == kind for event in events) for kind, (name, _) in FAULTS.items()},
        "operations": sum(call.ended is not None for call in run.operations),
        "acknowledged": len(acknowledged),
        "tasks": Counter(row["state"] for row in run.queue.tasks),
        "replies": Counter(row["state"] for row in run.queue.outbox),
        "done_by_recovery_work": sum(calls[0].name == "handle" for calls in run.requests.values()),
        "waiting": _waiting(run),
        "lost": len(acknowledged - run.task_by_id.keys()),
        "extra_effects": sum(
            count - (name.removeprefix("reply:") in run.reply_by_task) for name, count in run.effect_counts.items()
        ),
        "fenced": sum(call.answered.get("error") == "Fenced" for call in run.operations),
        "unknown": len(unknown),
        "unknown_done": outcome.verdict.resolved.done,
        "unknown_not_done": outcome.verdict.resolved.not_done,
        "unknown_left_to_leases": sum(call.name in LEASING for call in unknown),
        "longest_recovery_seconds": round(_longest_recovery_seconds(outcome), 3),
        "paused_seconds": round(sum(float(event.detail) for event in events if event.kind == "pause"), 1),
        "commit_points": Counter(event.detail for event in events if event.kind == "exit"),
        "violations": len(outcome.violations),
        "findings": [str(violation) for violation in outcome.violations[:FINDINGS_MAX]],
        "not_checked": list(outcome.verdict.not_run),
        "not_done": [label for kind, (_, label) in FAULTS.items() if all(event.kind != kind for event in events)],
    }


def _waiting(run: Evidence) -> dict[str, int]:
    """How much of the run was work that waits."""
    return {
        "calls": sum(task["caller"] is not None for task in run.queue.tasks),
        "answers": len(list(run.answered("answer"))),
        "retries": sum(not call.answered["duplicate"] for call in run.answered("retry")),
        "keys passed on": sum((task["key_taken_at"] or 0) > task["received_at"] for task in run.queue.tasks),
    }


def _longest_recovery_seconds(outcome: Outcome) -> float:
    """The longest time from the death of a process to the end of a claim that it had."""
    deaths = {event.life: event.at for event in outcome.events if event.kind in ("kill", "exit")}
    longest = 0.0
    for claim in outcome.verdict.evidence.stored_claims.values():
        died_at = deaths.get(claim["owner"].partition(".")[0], 0)
        if claim["ended_at"] and claim["claimed_at"] <= died_at:
            longest = max(longest, claim["ended_at"] - died_at)
    return longest


def text(report: Mapping[str, Any]) -> str:
    """The report in words."""
    lines = [
        "faults: " + _listed({label: report[name] for name, label in FAULTS.values()}),
        "calls: {operations:,} ended, {fenced:,} fenced, {unknown:,} with an unknown outcome".format_map(report),
        "messages: {acknowledged:,} acknowledged, {done_by_recovery_work:,} done by `recovery work`".format_map(report),
        "tasks: " + _listed(report["tasks"]),
        "work that waits: " + _listed(report["waiting"]),
        "replies: " + _listed(report["replies"]),
        *(f"not checked: {subject}" for subject in report["not_checked"]),
        "lost {lost}, extra effects {extra_effects}, violations {violations}".format_map(report),
        *report["findings"],
    ]
    wrapper = textwrap.TextWrapper(80, initial_indent="  ", subsequent_indent="    ", break_on_hyphens=False)
    title = "recovery torture on {backend}, {seconds:g} s, seed {seed}".format_map(report)
    return "\n".join([title, *map(wrapper.fill, lines)])


def _listed(counts: Mapping[str, int]) -> str:
    return ", ".join(f"{name} {count:,}" for name, count in counts.items() if count) or "none"


def save(outcome: Outcome, report: Mapping[str, Any], folder: Path) -> None:
    """Write the report, the faults and the timeline, and after a violation also the rows."""
    run = outcome.verdict.evidence
    documents = {"report": report, "events": [asdict(event) for event in outcome.events]}
    if outcome.violations:
        documents["rows"] = asdict(run.queue) | asdict(run.receiver)
    for name, document in documents.items():
        (folder / f"{name}.json").write_text(json.dumps(document, indent=1) + "\n", encoding="utf-8")
    (folder / "report.txt").write_text(text(report) + "\n", encoding="utf-8")
    if importlib.util.find_spec("matplotlib") is None:
        say("There is no timeline, because matplotlib is missing: pip install matplotlib")
        return
    from ..harness.pictures import draw_timeline

    progress = {
        "messages stored": [row["received_at"] for row in run.queue.tasks],
        "tasks ended": [row["ended_at"] for row in run.queue.tasks if row["ended_at"]],
        "replies applied": [row["received_at"] for row in run.receiver.receipts],
    }
    faults = {
        label: [event.at for event in outcome.events if event.kind == kind] for kind, (_, label) in FAULTS.items()
    }
    draw_timeline(progress, {label: times for label, times in faults.items() if times}, folder)
