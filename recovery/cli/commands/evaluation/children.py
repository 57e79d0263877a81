"""How the demo, the benchmarks and the torture start further Python processes."""

from __future__ import annotations

import os
import sys
from pathlib import Path
from typing import Final

RECOVERY: Final = (sys.executable, "-m", "recovery")


def child_environment(**variables: str) -> dict[str, str]:
    """Return an environment in which Python imports from where this process does.

    Otherwise `-m` and `-c` look in the current folder first, which may be a checkout beside the installed package.
    """
    paths = os.pathsep.join(str(Path(path).absolute()) for path in sys.path)
    return os.environ | {"PYTHONSAFEPATH": "1", "PYTHONPATH": paths} | variables
