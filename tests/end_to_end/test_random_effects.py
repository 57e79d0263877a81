"""An effect happens once, or a person is told: see `effects`."""

from collections import Counter

import pytest

from recovery import ManualClock, Queue, open_engine
from tests.end_to_end.effects import World
from tests.plugins.seeds import new_seeds

pytestmark = [pytest.mark.filterwarnings("ignore:.*expression-based index"), pytest.mark.long_module]


def live_through(seeds, new_migrated):
    """Return how often each accident has happened."""
    events = Counter()
    for seed in seeds:
        engine, clock = open_engine(new_migrated()), ManualClock()
        # The lease never ends by this clock, and a short one lets a worker notice its stop soon.
        with Queue(engine, principal="firm", clock=clock, lease_seconds=0.06, backoff=1) as queue:
            world = World(seed, queue, engine, clock)
            problems = world.live()
        engine.dispose()
        assert (seed, problems) == (seed, [])
        events += world.events
    return events


@pytest.mark.slow
@pytest.mark.every_case
def test_11_no_effect_repeats_comes_early_or_is_missing(new_migrated):
    events = live_through(range(8), new_migrated)
    assert all(events[name] for name in ("retry", "restore", "deploy", "is stopped", "is cancelled", "doctor"))


@pytest.mark.timeout(1200)
@pytest.mark.parametrize("first_seed", new_seeds(2, step=40))
def test_11_the_same_for_many_seeds(new_migrated, first_seed):
    events = live_through(range(first_seed, first_seed + 40), new_migrated)
    assert all(events[name] for name in ("resolve", "names", "is overtaken", "raises after"))
    assert any(events[name] for name in ("bug", "wrapped", "not JSON"))
