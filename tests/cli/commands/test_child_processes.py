"""The processes that a command starts run the same `recovery` as the command, whatever is in the current folder."""

import os
import subprocess
import sys

import pytest

BENCH = ("--tasks", "20", "--processes", "1", "--batch", "1", "--rows", "10")
STEP = "recovery sleep --help && recovery --help"


@pytest.fixture
def recovery(tmp_path, tmp_path_factory):
    """Runs the command as its installed script does, in a folder with another package of the same name."""
    script = tmp_path_factory.mktemp("bin") / "script"  # Not `python -P`, which `multiprocessing` would pass on.
    script.write_text("from recovery.cli.app import main\nif __name__ == '__main__':\n    main()\n")
    imported = tmp_path / "imported"
    (tmp_path / "recovery").mkdir()
    (tmp_path / "recovery" / "__init__.py").write_text(f"open({str(imported)!r}, 'w').close()\nraise SystemExit(9)\n")

    def run(*arguments):
        command = [sys.executable, script, *arguments]
        environment = os.environ | {"PATH": os.defpath}
        ran = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True, check=False)
        assert (ran.returncode, imported.exists()) == (0, False), ran.stderr
        return ran.stdout

    return run


@pytest.mark.slow
@pytest.mark.parametrize(
    "arguments",
    [
        ("bench", "contention", *BENCH),
        pytest.param(("bench", "status", *BENCH), marks=pytest.mark.release(part="benchmarks")),
        pytest.param(("bench", "peers", "--only", "one-slot", *BENCH), marks=pytest.mark.release(part="benchmarks")),
        ("demo",),
        pytest.param(
            ("torture", "--minutes", "0.1"), marks=[pytest.mark.release(part="tortures"), pytest.mark.torture]
        ),
    ],
    ids=lambda arguments: " ".join(arguments[:2]),
)
def test_children_import_nothing_from_the_current_folder(recovery, arguments):
    assert recovery(*arguments)


@pytest.mark.slow
def test_the_steps_of_a_program_import_nothing_from_its_folder(recovery):
    """Neither does its supervisor, or the whole command that the program finds in its PATH."""
    url = ("--url", "sqlite:///queue.db")
    recovery("migrate", *url)
    recovery("send", *url, "--as", "me", "--payload", "{}")
    recovery("work", *url, "--drain", "--", "sh", "-c", STEP)
    assert '"done"' in recovery("list", *url, "--json")
