"""Reads the planted faults from `faults.txt`."""

from pathlib import Path
from typing import NamedTuple


class Fault(NamedTuple):
    """One text in one file of the library, and what to write in its place."""

    name: str
    tests: str
    file: str
    old: str
    new: str


def faults():
    """Read the list. The paragraphs before the first fault explain it."""
    for paragraph in Path(__file__).with_name("faults.txt").read_text().split("\n\n")[2:]:
        title, old, new = paragraph.strip("\n").split("\n")
        yield Fault(*title.split(" | "), old[2:], new[2:])
