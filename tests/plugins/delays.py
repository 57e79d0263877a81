"""Delays threads at random where they hand over to another one, so that rare orders become common."""

import asyncio
import functools
import random
import threading
from concurrent.futures import Future
from time import sleep

from recovery.storage.alarm import Alarm

SHARE = 0.15
"""How many of the handovers are delayed."""
SECONDS_MAX = 0.02
HANDOVERS = {
    Alarm: ["wake", "sleep"],
    Future: ["set_result", "set_exception", "_invoke_callbacks"],
    threading.Event: ["set", "wait"],
    threading.Thread: ["start"],
    asyncio.BaseEventLoop: ["call_soon_threadsafe"],
}


def delay_handovers(seed, replace=setattr):
    """Wrap each method that hands over. `replace` takes its class, its name and the wrapper."""
    chance = random.Random(seed)

    def stall():
        if chance.random() < SHARE:
            sleep(SECONDS_MAX * chance.random() ** 2)

    for owner, names in HANDOVERS.items():
        for name in names:
            replace(owner, name, surrounded(getattr(owner, name), stall))


def surrounded(method, stall):
    @functools.wraps(method)
    def call(*args, **kwargs):
        stall()
        result = method(*args, **kwargs)
        stall()
        return result

    return call
