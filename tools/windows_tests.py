"""Run the tests that apply to Windows: there, or under Wine.

    python -m tools.windows_tests [--quick] [PYTEST ARGUMENTS]

With `--quick`, it imports every module of the full run, but runs only a few tests.

Elsewhere than on Windows, the variable WINDOWS names a program with two verbs: `install REQUIREMENT...` installs wheels
for Windows, and `python ARGUMENT...` runs Python for Windows. This script then starts a PostgreSQL server for it.
"""

import os
import re
import subprocess
import sys
import threading
from contextlib import ExitStack, closing
from pathlib import Path

ROOT = Path(__file__).resolve().parents[1]
URL_VARIABLE = "RECOVERY_TEST_POSTGRES_URL"
PACKAGES = (
    "a2wsgi aiosqlite alembic asyncpg cronsim cryptography fastapi flask flask-sqlalchemy freezegun greenlet httpx2 "
    "hypothesis idna jinja2 pg8000 psutil psycopg psycopg-binary psycopg2-binary pydantic pytest pytest-timeout "
    "pytest-xdist rich sentry-sdk sqlalchemy standardwebhooks starlette typer tzdata urllib3 uv uvicorn waitress"
)
OLDER = {"cryptography": "42.0.0", "pydantic": "2.7.1", "fastapi": "0.115.6", "starlette": "0.41.3"}
"""Later releases of cryptography and pydantic need a DLL that Wine 8 lacks. The other two follow from that."""
ALL = (
    "tests/windows",
    "tests/contract",
    "tests/repositories/races",
    "tests/storage/moves",
    "tests/migrations",
    "--ignore=tests/migrations/autogenerate",
    "tests/compat",
    "tests/worker",
    "tests/app/functions",
    "tests/privacy/test_encrypted_arguments.py",
)
QUICK = (
    "tests/windows/test_files.py",
    "tests/windows/test_commands.py::test_9_28_several_processes_drain_a_queue",
    "tests/windows/test_commands.py::test_9_29_what_needs_posix_names_wsl",
    "tests/contract/test_9_databases.py",
    "tests/contract/test_9_waking.py",
)


def requirements() -> list[str]:
    """Return the packages that the tests need, in their locked versions."""
    locked = dict(re.findall(r"^([\w-]+)==(\S+)", (ROOT / "requirements.lock").read_text("utf-8"), re.MULTILINE))
    locked |= OLDER
    return ["colorama", *(f"{name}=={locked[name]}" if name in locked else name for name in PACKAGES.split())]


def main(arguments: list[str]) -> int:
    """Install what the tests need, run them, and return pytest's exit code."""
    is_quick = "--quick" in arguments
    arguments = [argument for argument in arguments if argument != "--quick"]
    if not any(argument.startswith("tests") for argument in arguments):
        arguments += QUICK if is_quick else ALL
    if sys.platform == "win32":
        install = [sys.executable, "-m", "pip", "install", "--quiet"]
        python = [sys.executable]
    elif program := os.environ.get("WINDOWS"):
        install = [program, "install"]
        python = [program, "python"]
    else:
        sys.exit(__doc__)
    subprocess.run([*install, *requirements()], check=True)
    drive = "" if sys.platform == "win32" else "Z:"  # Without it, a process in a folder on C: would look there.
    environment = os.environ | {"PYTHONPATH": f"{drive}{ROOT}"}  # The package is not installed there.
    with ExitStack() as stack:
        if sys.platform != "win32" and URL_VARIABLE not in environment:
            from tests.plugins.pg_server import start_server

            environment[URL_VARIABLE] = stack.enter_context(closing(start_server())).admin_url
        pytest = [*python, "-m", "pytest"]
        if is_quick and (code := run_through_pipe([*pytest, "--collect-only", "-qq", *ALL], environment)):
            return code
        return run_through_pipe([*pytest, "-n", "3", *arguments], environment)


def run_through_pipe(command: list[str], environment: dict[str, str]) -> int:
    """Run a command and relay its output. Under Wine, Python does not start if that goes to a file, as in CI."""
    pipes = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
    process = subprocess.Popen(command, cwd=ROOT, env=environment, **pipes)

    def relay() -> None:
        while output := os.read(process.stdout.fileno(), 65_536):
            os.write(sys.stdout.fileno(), output)

    relaying = threading.Thread(target=relay, daemon=True)
    relaying.start()
    code = process.wait()
    relaying.join(2)  # Wine's services inherit the pipe, and may keep it open.
    return code


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
