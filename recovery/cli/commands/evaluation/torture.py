"""`recovery torture`."""

from __future__ import annotations

import secrets
from pathlib import Path
from typing import Annotated, Final

import typer

from recovery.cli.commands.evaluation.bench import benchmarks_module
from recovery.cli.options import AsJson, duration

MINUTES_MAX: Final = 24 * 60

OwnUrl = Annotated[
    str | None,
    typer.Option(
        "--url", metavar="URL", help="Test on this database. Only new tables in it, or a new file next to it, are used."
    ),
]
Embedded = Annotated[
    bool, typer.Option("--embedded", help="Start a PostgreSQL server, and crash it from time to time.")
]
Image = Annotated[
    str | None, typer.Option("--container", metavar="IMAGE", help="Like --embedded, but in a Docker container.")
]
FullDisk = Annotated[
    bool, typer.Option("--full-disk", help="Put SQLite on a small disk, and fill it from time to time. Requires root.")
]
Minutes = Annotated[
    float, typer.Option(metavar="NUMBER", parser=duration(unit="minutes"), help="How long to inject faults.")
]
Seed = Annotated[
    int | None, typer.Option(metavar="NUMBER", help="The random seed. The same seed plans the same faults.")
]
Out = Annotated[Path | None, typer.Option(metavar="FOLDER", help="Keep the report, a timeline and the histories.")]


def torture(
    *,
    url: OwnUrl = None,
    embedded: Embedded = False,
    image: Image = None,
    full_disk: FullDisk = False,
    minutes: Minutes = 1.0,
    seed: Seed = None,
    out: Out = None,
    as_json: AsJson = False,
) -> None:
    """Check that the queue's guarantees hold under crashes, for example that no accepted task is lost.

    Real processes use a throwaway queue, by default a temporary SQLite file, while they are killed, frozen and
    disconnected. Afterwards, the responses that they got from the queue are compared with the database's contents. The
    exit code is 1 if a guarantee was violated.
    """
    if (url is not None) + embedded + (image is not None) > 1:
        raise typer.BadParameter("Choose only one of --url, --embedded and --container.")
    if full_disk and (embedded or image or not (url or "sqlite").startswith("sqlite")):
        raise typer.BadParameter("--full-disk is for SQLite. Leave out --url, --embedded and --container.")
    if not 0 < minutes <= MINUTES_MAX:
        raise typer.BadParameter(f"--minutes must be above 0 and at most {MINUTES_MAX}.")
    database = {"url": url, "embedded": embedded, "image": image, "full_disk": full_disk}
    seed = secrets.randbelow(10**6) if seed is None else seed
    main = benchmarks_module("torture.main").main
    raise typer.Exit(main(**database, seconds=minutes * 60, seed=seed, out=out, as_json=as_json))
