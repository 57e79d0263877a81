"""`recovery bench`, which runs the benchmarks from the installed package or from a source checkout."""

from __future__ import annotations

import importlib
import importlib.util
from types import ModuleType

import typer

from recovery.errors import Misconfigured

PLACES = ("recovery.benchmarks", "benchmarks")
"""The import paths of the benchmarks: the first for an installed package, the second for a source checkout."""


def bench(context: typer.Context) -> None:
    """Measure the queue on your own database. `recovery bench --help` lists what can be measured."""
    raise typer.Exit(benchmarks_module("__main__").main(context.args, prog="recovery bench"))


def benchmarks_module(module: str) -> ModuleType:
    """Import a module of the benchmarks on demand, so that other commands do not pay for the import."""
    for name in PLACES:
        if importlib.util.find_spec(name) is not None:
            return importlib.import_module(f"{name}.{module}")
    raise Misconfigured("the benchmarks are missing from this installation. Reinstall recovery from source.")
