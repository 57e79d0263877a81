"""Print every path by which a release offered a public name: `python tests/compat/paths.py FOLDER_OF_ITS_SOURCE`.

A name is public if a documented module exports it. Each line has such an export, then the module that defines it or
another one that exports it.
"""

import ast
import importlib
import sys
from pathlib import Path

DOCUMENTED = (
    "recovery",
    "recovery.agents.command",
    "recovery.handlers",
    "recovery.integrations.pydantic_ai",
    "recovery.remote.webhooks",
    "recovery.testing",
    "recovery.testing.fixtures",
    "recovery.testing.recording",
    "recovery.worker",
)
WINDOWS_ONLY = "recovery.system.windows"


def defined_names(file):
    """Yield the names that a module defines at its top."""
    for node in ast.parse(file.read_text()).body:
        targets = [node.target] if isinstance(node, ast.AnnAssign) else getattr(node, "targets", [node])
        yield from filter(None, (getattr(target, "id", getattr(target, "name", None)) for target in targets))


def offered_names(folder):
    """Yield the path of each module with each name that it defines or exports, and the object."""
    for file in sorted((folder / "recovery").rglob("*.py")):
        path = ".".join(file.relative_to(folder).with_suffix("").parts).removesuffix(".__init__")
        if not path.endswith("__main__") and not path.startswith(WINDOWS_ONLY):
            module = importlib.import_module(path)
            for name in {*defined_names(file), *getattr(module, "__all__", ())}:
                if not name.startswith("_") and hasattr(module, name):
                    yield path, name, getattr(module, name)


def lines(folder):
    offered = list(offered_names(folder))
    for export, name, value in offered:
        if export in DOCUMENTED and name in getattr(sys.modules[export], "__all__", [name]):
            yield from (f"{export}:{name} {path}" for path, *same in offered if same[0] == name and same[1] is value)


if __name__ == "__main__":
    sys.path.insert(0, sys.argv[1])
    print("\n".join(sorted(set(lines(Path(sys.argv[1]))))))  # noqa: T201
