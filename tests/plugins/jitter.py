"""`--jitter` delays the handovers between threads: in each test, and in the `recovery` commands that it starts.

A test's delays depend on the run's seed and on its own name, so it gets the same ones when it is repeated alone. The
system still schedules the threads, so a failure may need several runs to come back.
"""

import pytest

from tests.plugins.delays import delay_handovers
from tests.plugins.fork_server import JITTER_VARIABLE
from tests.plugins.seeds import SEED, VARIABLE


def pytest_addoption(parser):
    parser.addoption("--jitter", action="store_true", help="delay threads at random, to find races")


@pytest.hookimpl(wrapper=True)
def pytest_runtest_protocol(item):
    if not item.config.getoption("jitter"):
        return (yield)
    seed = f"{SEED} {item.nodeid}"
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv(JITTER_VARIABLE, seed)
        delay_handovers(seed, patch.setattr)
        return (yield)


def pytest_terminal_summary(terminalreporter, config):
    if config.getoption("jitter"):
        terminalreporter.write_line(f"To repeat these delays, set {VARIABLE}={SEED} and pass --jitter.")
