"""Keep a prompt from attaching a file from outside the project (contract clause 15.25).

Claude Code and Grok attach a file that a prompt mentions as `@PATH`, even if the agent may not read it.
"""

# ruff: noqa: PTH110, PTH112 - Path raises for a name that is too long

from __future__ import annotations

import os
import re
import unicodedata
from pathlib import Path
from typing import Final

PATH_CHARACTERS_MAX: Final = 4096
AT_SIGN: Final = re.compile(r"(?<![A-Za-z0-9_])@")
GROK_MENTION: Final = re.compile(rf"@\s*(\S{{1,{PATH_CHARACTERS_MAX}}})")
CLAUDE_MENTION: Final = re.compile(rf"(?<![!-~])@((?:[^\s\ufeff]|[\x1c-\x1f\x85]){{1,{PATH_CHARACTERS_MAX}}})")
"""A word that begins with `@`. It ends at what JavaScript counts as a space."""
QUOTED_MENTION: Final = re.compile(r'(?<![!-~])@"([^"]+)"')
LAST_WORD_END: Final = re.compile(r"(.*\w)", re.ASCII)


def escape_mentions(prompt: str, instructions: str, project: Path) -> str:
    """Escape each mention of an existing path outside the project, except in the worker's own instructions."""
    start = f"{prompt}\n\n".find(f"\n\n{instructions}\n\n")
    trusted = range(start, start + len(f"\n\n{instructions}")) if start >= 0 else range(0)
    top = project.resolve()

    def escaped(sign: re.Match[str]) -> str:
        at = sign.start()
        is_escaped = at not in trusted and (_grok_leaves(top, prompt, at) or _claude_leaves(top, prompt, at))
        # The first backslash hides the mention from Claude Code. The second makes Grok look for another path.
        return "\\@\\" if is_escaped else "@"

    return AT_SIGN.sub(escaped, prompt)


def _grok_leaves(top: Path, prompt: str, at: int) -> bool:
    """Return whether Grok reads a mention as a file outside `top`. It takes the next word, less a range of lines."""
    if (mention := GROK_MENTION.match(prompt, at)) is None:
        return False
    paths = (top / name for name in {mention[1], re.sub(r":[L\d-]*$", "", mention[1])})
    return any(_exists_outside(top, path) and not os.path.isdir(path) for path in paths)


def _claude_leaves(top: Path, prompt: str, at: int) -> bool:
    """Return whether Claude Code reads a mention as a file or a folder outside `top`.

    It drops final punctuation and `#L1`, expands `~`, and resolves `..` without looking at the disk.
    """
    if (word := CLAUDE_MENTION.match(prompt, at)) is None:
        return False
    if len(word[1]) == PATH_CHARACTERS_MAX:  # The rest of the word could lead anywhere.
        return True
    texts = filter(None, (QUOTED_MENTION.match(prompt, at), LAST_WORD_END.match(word[1])))
    names = (text[1].partition("#")[0].replace("\ufeff", " ").strip() for text in texts)
    paths = (top / (f"{Path.home()}{name[1:]}" if f"{name}/".startswith("~/") else name) for name in names)
    return any(_exists_outside(top, Path(unicodedata.normalize("NFC", os.path.normpath(path)))) for path in paths)


def _exists_outside(top: Path, path: Path) -> bool:
    # What `/proc` and `/dev/fd` hold for the agent's process cannot be seen from the worker's.
    folders = (Path(*path.parts[: end + 1]) for end, part in enumerate(path.parts) if part in ("proc", "fd"))
    if any(os.path.exists(folder) and folder.resolve().is_relative_to("/proc") for folder in folders):
        return True
    return os.path.exists(path) and not path.resolve().is_relative_to(top)
