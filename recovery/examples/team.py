"""The handlers of `recovery demo --team`. They are scripted stand-ins for agents, and call no model."""

from __future__ import annotations

import time
from typing import Any, Final

from recovery import Message, handlers
from recovery.worker import Steps

STAND_IN: Final = "Scripted stand-in:"
PARTS: Final = ("Add a coupon field to the cart.", "Subtract the coupon at checkout.")
STAGE_SECONDS: Final = 2.5
"""Long enough to open the page while the coders still work."""


def plan(payload: dict[str, Any], task: Steps) -> str:
    """Split a request, have the parts written and reviewed, and ask before publishing."""
    task.once(say, "I split the request into two parts.")
    changes = task.call_all([Message("code", {"prompt": part}) for part in PARTS])
    task.call("review", {"prompt": "Review both changes.", "changes": changes})
    task.once(say, "I have a question. Answer it on the page.")
    question = f"{STAND_IN} “{payload['prompt']}” has passed its review. Publish it?"
    if task.ask("you", question, choices=["yes", "no"]) == "yes":
        return say("You said yes, so I would publish now.")
    return say("You said no, so I publish nothing.")


def code(payload: dict[str, Any]) -> str:
    """Pretend to write one part."""
    say(f"I take “{payload['prompt']}”")
    pretend("read the code", "write a test", "make the change", "run the tests")
    return f"{STAND_IN} a real agent would have committed its change to a branch."


def review(payload: dict[str, Any]) -> str:
    """Pretend to review the parts."""
    pretend("read the changes", "try them")
    return say(f"I approve the {len(payload['changes'])} changes.")


def pretend(*stages: str) -> None:
    """Report progress and output for the page, and let time pass."""
    for number, stage in enumerate(stages):
        handlers.progress(f"Pretending to {stage}", number / len(stages))
        handlers.log(f"{STAND_IN} here a real agent would {stage}.")
        time.sleep(STAGE_SECONDS)


def say(sentence: str) -> str:
    """Print a line, and return it."""
    line = f"{STAND_IN} {sentence}"
    print(line, flush=True)  # noqa: T201 - for whoever watches the demo
    return line
