"""Helpers for starting Python subprocesses in the demo, the benchmarks and the torture test."""

from __future__ import annotations

import os
import sys
from pathlib import Path
from typing import Final

RECOVERY: Final = (sys.executable, "-m", "recovery")


def child_environment(**variables: str) -> dict[str, str]:
    """Return environment variables that give a Python subprocess the same import path as this process.

    Without them, `python -m` and `python -c` search the current folder first, and might import a source checkout
    instead of the installed package.
    """
    paths = os.pathsep.join(str(Path(path).absolute()) for path in sys.path)
    return os.environ | {"PYTHONSAFEPATH": "1", "PYTHONPATH": paths} | variables
