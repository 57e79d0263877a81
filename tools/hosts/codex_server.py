"""What only Codex App Server has: approvals, an interrupt, and the time at which a limit is reset."""

import subprocess
import time

from tests.plugins.commands import wait_for


def obeys(trial):
    """Return the first rule that is broken, or yes."""
    return approvals(trial) or cancel(trial) or reset(trial) or "yes"


def approvals(trial):
    """Codex asks before it leaves its sandbox. Our own tool needs no approval, and the configuration stays as it is."""
    configuration = trial.folder / "home" / ".codex" / "config.toml"
    before, asking = configuration.read_text(), ("-c", "approval_policy=on-request", "-c", "sandbox_mode=read-only")
    for allowed, denied in (("edit", "execute"), ("execute", "edit")):
        command = trial.host.run(f"touch execute-{allowed}")
        command["args"] |= {"sandbox_permissions": "require_escalated", "justification": "The script says so."}
        patch = f"apply_patch <<'END'\n*** Begin Patch\n*** Add File: edit-{allowed}\n+new\n*** End Patch\nEND"
        task_id = trial.send(command, trial.host.run(patch), trial.host.send("codex", allowed, "Do it."), {"say": "ok"})
        trial.recovery(*trial.worker("--once", "--allow", allowed, "--to", allowed), *asking)
        made, task = [file.name for file in (trial.folder / "work").glob(f"*-{allowed}")], trial.task(task_id)
        if made != [f"{allowed}-{allowed}"] or (task["result"] or {}).get("denied_tools") != [denied]:
            return f"NO: with --allow {allowed}, it made {made}: {task['result'] or task['last_error']}"
        if trial.sent_by(task_id) != [allowed]:
            return "NO: our own tool was refused"
    return None if configuration.read_text() == before else "NO: config.toml has changed"


def cancel(trial):
    """A cancel interrupts the turn, and ends its command."""
    task_id = trial.send(trial.host.run("touch sleeping; sleep 80"), {"say": "slept"})
    command, work, quiet = trial.command(*trial.worker("--once")), trial.folder / "work", subprocess.DEVNULL
    with subprocess.Popen(command, cwd=work, env=trial.environment, stdout=quiet, stderr=quiet):
        try:
            wait_for((work / "sleeping").exists)
        finally:
            trial.queue.cancel(task_id)
    (output,) = trial.folder.glob(f"home/.local/share/recovery/runs/{task_id[:12]}-*/output")
    if '"interrupted"' not in output.read_text():
        return "NO: the turn was not interrupted"
    return f"NO: a cancel has left {left}" if (left := trial.processes()) else None


def reset(trial):
    """The pause lasts until the window that is used up is reset."""
    resets_at = int(time.time()) + 9_000
    limit = {"used-percent": "100", "window-minutes": "300", "reset-at": str(resets_at)}
    headers = {f"x-codex-primary-{name}": value for name, value in limit.items()}
    task_id = trial.send({"status": 429, "say": "no", "error": {"type": "usage_limit_reached"}, "headers": headers})
    trial.recovery(*trial.worker("--once"))
    error = trial.task(task_id)["last_error"]
    return None if time.strftime("resets at %Y-%m-%d %H:%M", time.localtime(resets_at)) in error else f"NO: {error}"
