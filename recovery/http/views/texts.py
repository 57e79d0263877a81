"""Template filters that format values for the web interface."""

from __future__ import annotations

import json
import re
import time
from datetime import datetime
from typing import Any, Final

from markupsafe import Markup, escape

from recovery import system
from recovery.model.cut_texts import masked_text
from recovery.model.encoding.display import escape_multiline
from recovery.model.excerpts import with_sizes
from recovery.model.messages import Task
from recovery.model.secrets import MASK, masked, masked_urls

ADDRESS: Final = re.compile(r"(?<!\w)https://[\w.~:/?#\[\]@!$&()*+,;=%-]+")
PLAIN_ADDRESS: Final = re.compile(r"https://(?P<host>[A-Za-z0-9.-]+)(?P<rest>(:[0-9]{1,5})?([/?#].*)?)")
"""Matches a URL whose host cannot be disguised: it has no user name before the host, and only ASCII in the host."""
LINK: Final = Markup('<a href="{0}" dir="ltr" target="_blank" rel="noopener noreferrer">https://<b>{1}</b>{2}</a>')
FRAME: Final = re.compile(r'^ +File "(?P<path>.*)", line .*\n(?: {4,}(?! |File ).*\n)*', re.MULTILINE)
LIBRARY_PATH: Final = re.compile(r"^(?!/|\w:\\)|-packages[/\\]|/lib(64)?/python[0-9.]+/|\\Lib\\")
"""Matches paths in the standard library and in installed packages. The files may be on another machine."""
WORD_CHARACTERS_MAX: Final = 24
"""The longest word that always fits its column."""


def at_own_frame(traceback: str) -> tuple[str, str, str]:
    """Split a traceback into the text before the user's innermost frame, that frame, and the rest."""
    own_frames = [frame for frame in FRAME.finditer(traceback) if not LIBRARY_PATH.search(frame["path"])]
    # If the application is itself an installed package, take the handler's frame, with which the last part begins.
    frame = own_frames[-1] if own_frames else FRAME.search(traceback, traceback.rfind("\nTraceback (") + 1)
    return ("", "", traceback) if frame is None else (traceback[: frame.start()], frame[0], traceback[frame.end() :])


def printable(value: object) -> object:
    """Mask the URLs in a template value, and escape its unprintable characters.

    HTML that is marked as safe (`Markup`) is returned unchanged. So a link's address needs the filter `e`.
    """
    is_text = isinstance(value, str) and not hasattr(value, "__html__")
    return escape_multiline(masked_text(str(value))) if is_text else value


def whole(text: str) -> Markup:
    """Return a text as HTML, without masking it: it is masked already, or a mask could hide a command in a question."""
    return escape(escape_multiline(text))


def with_links(text: str) -> Markup:
    """Return a text as HTML, without masking it. Each https:// URL is a link that shows it, with the host in bold."""
    text = escape_multiline(text)
    parts = []
    end = 0
    for match in ADDRESS.finditer(text):
        is_masked = f"={MASK}" in match[0]
        if not is_masked and (address := PLAIN_ADDRESS.fullmatch(_without_punctuation(match[0]))):
            parts += [text[end : match.start()], LINK.format(address[0], address["host"], address["rest"])]
            end = match.start() + address.end()
    return Markup().join([*parts, text[end:]])


def _without_punctuation(address: str) -> str:
    """Strip trailing punctuation that belongs to the surrounding sentence and not to the URL."""
    return address.rstrip(".,:;!?*" + "".join(pair[1] for pair in ("()", "[]") if pair[0] not in address))


def is_long(question: Task) -> bool:
    """Return whether a question is too long to show in full on the overview page."""
    text = question.payload["question"]
    choices = question.payload["choices"]
    return len(text) + sum(map(len, choices)) > 400 or text.count("\n") > 5 or len(choices) > 6


def breakable(name: str) -> Markup:
    """Return a name as HTML. If it is long, a line may break after its underscores and dots."""
    name = escape_multiline(masked_urls(name))
    is_long_word = any(len(word) > WORD_CHARACTERS_MAX for word in re.findall(r"[\w.]+", name))
    return Markup("<wbr>").join(re.split(r"(?<=[_.(])(?=[^\W_])", name) if is_long_word else [name])


def time_zone() -> str:
    """Name the time zone of `at`, as in "CET (UTC+01:00)"."""
    name = time.strftime("%Z")
    offset = datetime.now().astimezone().isoformat()[-6:]
    return name if name == "UTC" else f"{name} (UTC{offset})"


def at(seconds: float) -> str:
    """Format a timestamp in the service's time zone. The date is left out if it is today."""
    is_today = system.local_time(seconds)[:3] == time.localtime()[:3]
    return time.strftime("%H:%M:%S" if is_today else "%Y-%m-%d %H:%M", system.local_time(seconds))


def prose_and_json(value: Any, key: str) -> tuple[str, str]:
    """Split a payload or result into readable text and JSON, for display.

    With `key="prompt"`, for example, the text is the prompt and the JSON holds all other fields.
    """
    prose = ""
    value = masked(with_sizes(value), in_links=True)
    if isinstance(value, str) and value:
        return value, ""
    if isinstance(value, dict) and isinstance(value.get(key), str) and value[key]:
        prose = value[key]
        value = {name: item for name, item in value.items() if name != key}
    return prose, "" if prose and not value else json.dumps(value, ensure_ascii=False, indent=2)
