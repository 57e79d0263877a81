"""The routes for programs, in a module for each subject. `recovery.http.routing` says how to declare one."""

from typing import Final

from recovery.http.routes import (
    claims,
    continuations,
    exchange,
    interventions,
    logs,
    notices,
    overview,
    questions,
    queues,
    sending,
    steps,
    tasks,
    workers,
)

SUBJECTS: Final = (
    sending,
    tasks,
    queues,
    exchange,
    workers,
    claims,
    interventions,
    questions,
    notices,
    overview,
    steps,
    logs,
    continuations,
)
"""In the order of the reference."""
ROUTES: Final = [route for subject in SUBJECTS for route in subject.routes.routes]
SCHEMAS: Final = {name: schema for subject in SUBJECTS for name, schema in subject.routes.schemas.items()}
