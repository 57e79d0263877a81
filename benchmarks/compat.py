"""The scenarios and options of `recovery bench` in the first release."""

from __future__ import annotations

import argparse
import sys
from collections.abc import Callable
from typing import Final

FORMER_SCENARIOS: Final = {
    "receive": ("callers",),
    "whole": ("end-to-end",),
    "short": ("contention", "end-to-end", "floor"),
    "full": ("contention", "strategies", "end-to-end", "callers", "growth", "floor", "memory"),
}
IGNORED_OPTIONS: Final = ("--seed", "--minute-seconds", "--peers")


def add_former_options(parser: argparse.ArgumentParser, number: Callable[[str], int]) -> None:
    """Accept the old options, without listing them in the help."""
    parser.add_argument("--cycles", dest="tasks", type=number, default=argparse.SUPPRESS, help=argparse.SUPPRESS)
    for name in IGNORED_OPTIONS:
        parser.add_argument(name, dest=name, help=argparse.SUPPRESS)


def current_scenarios(options: argparse.Namespace) -> list[str]:
    """Return the scenarios by their names of today, and say what has changed."""
    for name in IGNORED_OPTIONS:
        if getattr(options, name) is not None:
            print(f"{name} is deprecated, and has no effect.", file=sys.stderr)
    for name in FORMER_SCENARIOS.keys() & options.scenarios:
        print(f"{name} is deprecated. Use: {' '.join(FORMER_SCENARIOS[name])}", file=sys.stderr)
    return [current for name in options.scenarios for current in FORMER_SCENARIOS.get(name, (name,))]
