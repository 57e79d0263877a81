"""The API routes, with one module per subject. See `recovery.http.routing` for how to declare a route."""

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
"""The route modules, in the order in which the HTTP reference lists them."""
ROUTES: Final = [route for subject in SUBJECTS for route in subject.routes.routes]
SCHEMAS: Final = {name: schema for subject in SUBJECTS for name, schema in subject.routes.schemas.items()}
