"""Small public classes that need no database."""

from __future__ import annotations

import inspect
import pickle
from typing import Any

import pytest

import recovery
from recovery import (
    Ack,
    Backoff,
    BatchFailed,
    Fenced,
    InvalidEnvelope,
    ManualClock,
    Misconfigured,
    NotFound,
    PayloadCollision,
)


@pytest.mark.parametrize(
    ("backoff", "expected"),
    [
        (Backoff(2.0), [2, 2, 2, 2]),
        (Backoff(1, 2, 300), [1, 2, 4, 8]),
        (Backoff(15, 4, 3600), [15, 60, 240, 960]),
        (Backoff(1, 10, 50), [1, 10, 50, 50]),
        (Backoff(0, 2, 300), [0, 0, 0, 0]),
    ],
)
def test_10_4_backoff(backoff, expected):
    """After attempt n, the wait is first * factor ** (n - 1), at most `cap`, also after very many attempts."""
    assert [backoff.seconds(attempt) for attempt in (1, 2, 3, 4)] == expected
    assert backoff.seconds(10_000) <= backoff.cap


def test_10_4_jitter():
    """With jitter, the waits are spread between half of the time and all of it."""
    waits = [Backoff(1, 2, 300, jitter=True).seconds(4) for _ in range(500)]
    assert 4 <= min(waits) < 4.5
    assert 7.5 < max(waits) <= 8


def test_10_4_refused_backoffs():
    """Times and factors that make no sense are refused."""
    for arguments in ((-1,), (float("nan"),), ("x",), (True,), (1, 0.5), (1, float("inf")), (1, 2, -1), (1, 2, 3, 1)):
        with pytest.raises(Misconfigured):
            Backoff(*arguments)


def test_1_2_a_manual_clock_never_goes_back():
    """It stands still until it is advanced, and refuses to go backwards."""
    clock = ManualClock(5)
    assert (clock.now, clock.advance(0), clock.advance(1.5), clock.now) == (5.0, 5.0, 6.5, 6.5)
    refused: list[Any] = [-1, float("nan"), float("inf"), "x", None]
    for seconds in refused:
        with pytest.raises(Misconfigured):
            clock.advance(seconds)


FENCED = Fenced("t", 3, "its lease has expired")
ERRORS: list[Exception] = [
    FENCED,
    InvalidEnvelope("too long.", field="owner", limit=128),
    PayloadCollision("m-1"),
    recovery.QueueFull("mail", 10, 10),
    NotFound("m-1", ["t", "u"]),
    BatchFailed([Ack("stored", "t", duplicate=False)], 1, FENCED),
    recovery.Later(30),
    recovery.Retry(30, "not yet"),
    recovery.Permanent("no such order"),
    recovery.Postponed("the bank is away", seconds=30),
]
ERRORS += [
    kind()
    for _, kind in inspect.getmembers(recovery, inspect.isclass)
    if issubclass(kind, Exception) and kind not in map(type, ERRORS)
]


@pytest.mark.parametrize("error", ERRORS, ids=lambda error: type(error).__name__)
def test_10_2_errors_travel_between_processes(error):
    """A pool of processes can hand over every error, with its text and its fields."""

    def facts(one):
        return type(one), str(one), {name: str(value) for name, value in vars(one).items()}

    assert str(error)
    assert facts(pickle.loads(pickle.dumps(error))) == facts(error)
