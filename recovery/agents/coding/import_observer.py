"""Record which file each Python module was imported from, while the `--check` command runs.

Every Python process that the command starts loads this file as `sitecustomize`. The file must therefore work on Python
3.6 and later, and without `recovery` installed.
"""

import atexit
import contextlib
import importlib
import os
import sys
import types

FOLDER = os.path.dirname(__file__)  # noqa: PTH120 - importing pathlib would slow down every start


def report() -> None:
    """At exit, append the name and path of each imported module to the file `imports`.

    The worker reads that file to detect whether `--check` tested the wrong copy of the project.
    """
    with contextlib.suppress(Exception):  # Nothing here may change the outcome or the output of the check.
        import json  # Imported late, because the program may have a module of this name.

        files: "dict[str, str]" = {}  # noqa: UP037
        for name, module in list(sys.modules.items()):
            # Skip other module types, which may load lazily.
            path = vars(module).get("__file__") if type(module) is types.ModuleType else None
            # A script is no import: the user may run one from their own checkout, so that the agent cannot change it.
            if path and (module.__spec__ or name not in ("__main__", "__mp_main__")):
                files[name] = os.path.abspath(str(path))  # noqa: PTH100
        # A package stands for its modules, unless it is a namespace package, which has no file.
        outermost = [item for item in files.items() if item[0].rpartition(".")[0] not in files]
        with open(FOLDER + "/imports", "a", encoding="utf-8") as file:  # noqa: PTH123
            file.write("".join(json.dumps(item) + "\n" for item in outermost))


if __name__ == "sitecustomize":
    atexit.register(report)
    # Run the `sitecustomize` that this one hides, if there is one.
    sys.path[:] = [folder for folder in sys.path if folder != FOLDER]
    own_module = sys.modules.pop(__name__)
    try:
        importlib.import_module(__name__)
    except ImportError:
        sys.modules[__name__] = own_module
