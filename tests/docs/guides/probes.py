"""What is added to an example in its worker: failures, and notes that the test can read."""

import functools
import inspect
import itertools
import json
from pathlib import Path

import recovery


def note(subject, value):
    with Path(f"{subject}.notes").open("a") as file:
        file.write(json.dumps(value) + "\n")


def notes(subject):
    path = Path(f"{subject}.notes")
    return [json.loads(line) for line in path.read_text().splitlines()] if path.exists() else []


def unreliable(handler):
    """Fail one in a hundred first attempts, starting with the first, after the handler has done all its work."""
    calls = itertools.count()

    def fail_or_return(result):
        claim = recovery.current_claim()
        if claim and claim.attempt == 1 and next(calls) % 100 == 0:
            note("failures", claim.task_id)
            raise ConnectionError("a planned failure")
        return result

    def call(*arguments, **keywords):
        return fail_or_return(handler(*arguments, **keywords))

    async def call_async(*arguments, **keywords):
        return fail_or_return(await handler(*arguments, **keywords))

    return functools.wraps(handler)(call_async if inspect.iscoroutinefunction(handler) else call)
