"""Runs as `sitecustomize` in each Python of a check, and reports where the project's modules came from.

That Python may be any version from 3.6, and need not have recovery. See `check_imports`.
"""

import atexit
import contextlib
import importlib
import os
import sys

FOLDER = os.path.dirname(__file__)  # noqa: PTH120 - importing pathlib would slow down every start


def report() -> None:
    """Append the name and the file of each imported module of the project to `imports`, as a line of JSON."""
    with contextlib.suppress(Exception):  # Nothing here may change the outcome or the output of the check.
        import json  # Imported late, because the program may have a module of this name.

        with open(FOLDER + "/names", encoding="utf-8") as file:  # noqa: PTH123
            names = set(file.read().split())
        files: "dict[str, str]" = {}  # noqa: UP037
        for name, module in list(sys.modules.items()):
            if name.partition(".")[0] in names and getattr(module, "__file__", None):
                files.setdefault(name.partition(".")[0], os.path.abspath(str(module.__file__)))  # noqa: PTH100
        with open(FOLDER + "/imports", "a", encoding="utf-8") as file:  # noqa: PTH123
            file.write("".join(json.dumps(item) + "\n" for item in files.items()))


if __name__ == "sitecustomize":
    atexit.register(report)
    # Run the `sitecustomize` that this one hides, if there is one.
    sys.path[:] = [folder for folder in sys.path if folder != FOLDER]
    own_module = sys.modules.pop(__name__)
    try:
        importlib.import_module(__name__)
    except ImportError:
        sys.modules[__name__] = own_module
