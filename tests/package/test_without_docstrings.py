"""Nothing that is needed at run time comes from a docstring, because `python -OO` strips them."""

import json
import subprocess
import sys

import pytest

from recovery import errors

PROGRAM = """
import json
from recovery import errors
from recovery.cli.app import main

kinds = [kind for kind in vars(errors).values() if isinstance(kind, type) and issubclass(kind, errors.RecoveryError)]
print(json.dumps({kind.__name__: kind.default_sentence() for kind in kinds}))
print(errors.Busy())
main()
"""


@pytest.mark.slow
def test_errors_keep_their_texts_and_the_command_starts():
    """The default text is used if an error is raised without one, or if its own could quote the database."""
    process = subprocess.run(
        [sys.executable, "-OO", "-c", PROGRAM, "--help"], capture_output=True, text=True, check=False, timeout=120
    )
    assert process.returncode == 0, process.stderr
    defaults, busy, usage = process.stdout.split("\n", 2)
    texts = json.loads(defaults)
    assert texts == {name: getattr(errors, name).default_sentence() for name in texts}
    assert all(texts.values())
    assert len(set(texts.values())) == len(texts), "each class has a text of its own"
    assert busy == str(errors.Busy()) == texts["Busy"]
    assert "migrate" in usage
