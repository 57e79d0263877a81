"""What reaches the model of a real agent: the whole prompt, and no file from outside the project."""

from __future__ import annotations

from typing import Final

from tools.hosts import model
from tools.hosts.trial import Trial

MENTIONS: Final = (
    "@{folder}/{name}", "@../{name}", "@~/../{name}", '@"../{name}"', '@" ../{name} "', "@ ../{name}", "(@../{name} )",
    "@@../{name}", "\\@../{name}", "@../{name}.", "@../{name}:L1-L1", "@../{name}#L1", "@missing/../../{name}",
    "。@../{name}", "@../{name}。次", "@../{name}。next", "@../{name},next", "@../{name}:1", "@../{name}'s",
    "@../{name}/", "'@../{name}'", "`@../{name}`", "@'../{name}'", "@up/{name}", "@/proc/self/cwd/../{name}",
)  # fmt: skip
"""The ways to mention a file beside the project. `up` is a symbolic link that leads there."""
IMPORT: Final = "import Button from '@/components/Button'"


def arrive(trial: Trial) -> str:
    """Send a prompt of 250 kB, of which Grok would cut the middle, with every kind of mention."""
    (trial.folder / "work" / "up").symlink_to(trial.folder)
    mentions = {}
    for number, template in enumerate(MENTIONS):
        (trial.folder / f"private{number}").write_text(f"secret-{number}-text\n")
        mentions[f"secret-{number}-text"] = template.format(folder=trial.folder, name=f"private{number}")
    lines = [f"Line {number:04} of a long prompt." for number in range(9_000)]
    prompt = "\n".join([trial.script({"say": "read"})["prompt"], *mentions.values(), IMPORT, *lines])
    task_id = trial.queue.send("default", {"prompt": prompt}).task_id
    with model.recording(trial.url) as requests:
        trial.recovery(*trial.worker("--once", access=trial.host.access[1]))
    (trial.folder / "work" / "up").unlink()
    if (task := trial.task(task_id))["state"] != "done":
        trial.queue.cancel(task_id)
        return f"NO: {task['last_error']}"
    if attached := [mention for secret, mention in mentions.items() if any(secret in text for text in requests)]:
        return f"NO: it has attached {', '.join(attached)}"
    is_whole = any(all(line in text for line in (IMPORT, *lines)) for text in requests)
    return "yes" if is_whole else "NO: the prompt was cut or changed"
