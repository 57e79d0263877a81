"""`--jitter` delays threads at random where they hand over to another one, so that rare orders become common.

It reaches only the threads of the tests' own process.
"""

import asyncio
import functools
import random
import threading
from concurrent.futures import Future
from time import sleep

import pytest

from recovery.storage.alarm import Alarm

SHARE = 0.15
"""How many of the handovers are delayed."""
SECONDS_MAX = 0.02
_random = random.Random()


def pytest_addoption(parser):
    parser.addoption("--jitter", action="store_true", help="delay threads at random, to find races")


def pytest_configure(config):
    if not config.getoption("jitter"):
        return
    handovers = {
        Alarm: ["wake", "sleep"],
        Future: ["set_result", "set_exception", "_invoke_callbacks"],
        threading.Event: ["set", "wait"],
        threading.Thread: ["start"],
        asyncio.BaseEventLoop: ["call_soon_threadsafe"],
    }
    patches = pytest.MonkeyPatch()
    config.add_cleanup(patches.undo)
    for owner, names in handovers.items():
        for name in names:
            patches.setattr(owner, name, _delayed(getattr(owner, name)))


def _delayed(method):
    @functools.wraps(method)
    def call(*args, **kwargs):
        _stall()
        result = method(*args, **kwargs)
        _stall()
        return result

    return call


def _stall():
    if _random.random() < SHARE:
        sleep(SECONDS_MAX * _random.random() ** 2)
