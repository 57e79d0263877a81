"""Any sequence of calls, by several workers, with clock jumps and old claims: the queue does what the model does."""

from __future__ import annotations

import pytest

from tests.plugins.seeds import new_seeds
from tests.repositories.random_histories.model import BACKOFF_SECONDS, DELIVERY_ATTEMPTS, LEASE_SECONDS, MAX_HOPS
from tests.repositories.random_histories.walk import Walk

pytestmark = pytest.mark.long_module
STEPS, STEPS_BETWEEN_CHECKS = 300, 15
SEEDS = [0, *new_seeds(9)]
TIMES = ("available_at", "lease_until", "ended_at")


@pytest.mark.slow
@pytest.mark.parametrize("seed", SEEDS)
def test_3_to_7_random_calls(open_queue, engine, receiver, clock, seed):
    """Whatever is called in whatever order, the states, claims and replies are those of the contract."""
    own = {"lease_seconds": LEASE_SECONDS, "backoff": BACKOFF_SECONDS, "delivery_backoff": BACKOFF_SECONDS}
    own |= {"delivery_attempts": DELIVERY_ATTEMPTS, "max_hops": MAX_HOPS}
    walk = Walk(seed, [open_queue(**own), open_queue(**own)], engine, receiver, clock)
    for number in range(1, STEPS + 1):
        walk.step()
        if number % STEPS_BETWEEN_CHECKS == 0:
            walk.check()
