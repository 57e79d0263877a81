"""Ctrl-C at a chosen moment of a call."""

from __future__ import annotations

import sys
from pathlib import Path
from types import FrameType

import recovery

LIBRARY = str(Path(recovery.__file__).parent)


class Interrupted:
    """`with Interrupted(n):` raises KeyboardInterrupt at the n-th moment at which Python can do so in the library.

    Python calls signal handlers when a function begins, and when one has returned.
    """

    def __init__(self, moment: int) -> None:
        self._left = moment

    def __enter__(self) -> None:
        sys.setprofile(self._profile)

    def __exit__(self, *_: object) -> None:
        sys.setprofile(None)

    def _profile(self, frame: FrameType | None, event: str, _: object) -> None:
        if event == "return":
            frame = frame and frame.f_back
        if event != "c_call" and frame and frame.f_code.co_filename.startswith(LIBRARY):
            self._left -= 1
            if self._left == 0:
                raise KeyboardInterrupt
