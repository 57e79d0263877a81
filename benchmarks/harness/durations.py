"""Estimates of how long a run takes."""

from __future__ import annotations

from collections.abc import Sequence

from .databases import Database
from .measure import Sizes

ROUND_SECONDS = {
    "contention": (75, 360),
    "distant": (0, 180),
    "example": (20, 420),
    "same-handler": (0, 240),
    "fleet": (0, 300),
    "peers": (90, 180),
    "sending": (60, 150),
    "send-cost": (30, 120),
    "shapes": (90, 180),
}
"""Roughly how long one round with the usual sizes takes on two cores: on SQLite, and on PostgreSQL."""
OTHER_SECONDS = (30, 30)
SMALL_SECONDS = (15, 40)
"""The same for the small run of `contention`."""
SHARE_PER_DELAY_MS = 0.02


def round_seconds(scenario: str, databases: Sequence[Database], sizes: Sizes) -> float:
    """Estimate one round of a scenario on all databases."""
    if scenario == "steady":
        return 60 * sizes.minutes * len(databases)
    sqlite, postgresql = SMALL_SECONDS if sizes.is_small else ROUND_SECONDS.get(scenario, OTHER_SECONDS)
    if scenario in ("contention", "distant") and not sizes.seconds:
        postgresql += round(postgresql * SHARE_PER_DELAY_MS * (sizes.delay_ms - Sizes.delay_ms))
    scale = sizes.seconds or sizes.tasks / Sizes.tasks
    # About half of the usual time goes into starting processes, however many tasks there are.
    return sum(sqlite if database.is_sqlite else postgresql for database in databases) * (1 + scale) / 2


def in_words(seconds: float) -> str:
    """Return a duration with no more precision than an estimate has."""
    return "a minute or less" if seconds < 90 else f"about {seconds / 60:.0f} minutes"
