"""The entry point of the installed `recovery` command. It is outside the package, so that it runs before any import."""

import gc


def main() -> None:
    """Import the command without garbage collection, which would take a tenth of its start, and then run it."""
    gc.disable()
    from recovery.cli import app

    app.freeze_imports()
    gc.enable()
    app.main()
