"""Make a pipeline in the `--check` command fail if any of its programs does (contract clause 15.18)."""

from __future__ import annotations

import re
import subprocess
from contextlib import suppress
from functools import cache
from typing import Final

from recovery.errors import Misconfigured

PLAIN_SHELL: Final = ("/bin/sh",)
SHELLS: Final = (("/bin/sh", "-o", "pipefail"), ("bash", "--norc", "--posix", "-o", "pipefail"))
_SUBSTITUTION: Final = r"\$\([^()]*\)|`[^`]*`"
TEXT: Final = re.compile(rf"""(?s)\\.|'[^']*'|"(?:\\.|{_SUBSTITUTION}|[^"\\])*+"|{_SUBSTITUTION}|(?<!\S)#[^\n]*""")
"""Matches the parts of a command in which `|` and `!` do not affect its exit code, such as strings and comments."""
PIPE: Final = r"(?<![|>])\|(?!\|)"
_START: Final = r"(?:^|[;&|(){\n]|\b(?:do|then|else|if|elif|while|until)\s)\s*"
_COMMAND: Final = r"(?:>&|&>|[^;&|\n)])*"
INVERTED: Final = re.compile(
    rf"(?s){_START}!(?=[\s(])\s*(?:\([^)]*|\{{[^}}]*|{_COMMAND}){PIPE}"
    rf"|{_START}(?:el)?if\s(?:(?!\bthen\b).)*{PIPE}.*\bthen\b"
    rf"|{PIPE}{_COMMAND}&&\s*(?:\{{[^}}]*)?\b(?:exit [1-9]|false\b)"
    rf"|{PIPE}{_COMMAND}[;\n]{_COMMAND}\$\?"
)
"""Matches a pipeline whose failure can make the check pass: `! a | b`, `if a | b`, `a | b && exit 1`, or a test of
`$?` right after it.
"""
EVERY_PROGRAM_COUNTS: Final = "any program of a pipeline can cause that, even a grep without a match"


@cache
def shell() -> tuple[str, ...]:
    """Return the command line of the first shell that has `pipefail`, or else that of a plain one."""
    for words in SHELLS:
        with suppress(OSError):
            if subprocess.run([*words, "-c", ":"], capture_output=True, check=False).returncode == 0:
                return words
    return PLAIN_SHELL


def has_strict_pipeline(command: str) -> bool:
    """Return whether a command has a pipeline, and leaves `pipefail` on. One inside `$(…)` counts too."""
    return re.search(PIPE, command) is not None and "+o pipefail" not in command


def check_pipelines(command: str) -> None:
    """Raise Misconfigured if a failure in one of the command's pipelines could make it pass."""
    code = TEXT.sub(lambda text: "$?" if text[0].startswith('"') and "$?" in text[0] else "_", command)
    if re.search(PIPE, code) and shell() == PLAIN_SHELL:
        raise Misconfigured("This /bin/sh would ignore a failure before the | in --check. Install bash.")
    if INVERTED.search(code) and "o pipefail" not in code:
        raise Misconfigured(
            "--check negates or tests a pipeline. A pipeline fails if any of its programs does, so a failure could "
            "pass the check. Use a file, as in 'pytest | tee log && ! grep Warning log'. Or begin the command with "
            "'set -o pipefail;' if that is what you mean, or with 'set +o pipefail;' if only the last program counts."
        )
