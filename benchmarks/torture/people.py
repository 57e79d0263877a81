"""People in a torture: they answer questions, cancel requests that wait, and retry those that have ended badly."""

from __future__ import annotations

import time
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from .actors import Actor

PERSON = "boss"
REQUESTS = "commands"
"""The queue whose tasks may take steps."""


def attend(actor: Actor) -> None:
    """Answer the oldest questions, as others do at the same time. Now and then, cancel or retry a request."""
    queue, chance = actor.subject, actor.chance
    time.sleep(chance.uniform(0.1, 0.4))
    state = chance.choice(("suspended", "blocked", "failed", "cancelled"))
    for task in queue.queue.tasks(queue=REQUESTS, state=state, limit=3):
        if task.payload.get("takes_steps") and chance.random() < 0.3:
            (queue.cancel if task.ended_at is None else queue.retry)(task.task_id)
    for question in queue.queue.questions(PERSON)[:5]:
        queue.answer(question.task_id, f"{actor.name} says {next(actor.numbers)}", PERSON)
