"""A table of a team's file as a command. Its keys are read off the command's parser, so none is listed here."""

from __future__ import annotations

import difflib
import json
import os
import re
from collections.abc import Collection, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from functools import cache
from typing import Any, Final

import typer

from recovery.cli.app import load_command
from recovery.errors import Misconfigured, RecoveryError
from recovery.storage.settings import is_service

WORK, SERVE, DELIVER, SCHEDULE, WEBHOOK = "work", "serve", "deliver", "schedule", "webhook"
STORED: Final = {SCHEDULE: "add", WEBHOOK: "create"}
"""These tables start no process. A subcommand stores them in the database, under the name in their heading."""
ENVIRONMENT: Final = "env"
PATHS: Final = ("FILE", "FOLDER")
WORK_KEYS: Final = ("handler", "app", "agent", "program")


def command_of(kind: str) -> Any:
    """Return the command that runs a kind of table."""
    return load_command(kind).commands[STORED[kind]] if kind in STORED else load_command(kind)


@cache
def parameters_of(kind: str) -> dict[str, Any]:
    """Return the options and arguments of a command by key: `--pause-after` is `pause-after`."""
    return {
        max(parameter.opts, key=len).removeprefix("--"): parameter
        for parameter in command_of(kind).params
        if not (_is_option(parameter) and parameter.hidden) and not (kind in STORED and parameter.name == "name")
    }


def unknown_key(key: str, keys: Collection[str], otherwise: str) -> str:
    """Say that a key does not exist, and which one may be meant."""
    similar = difflib.get_close_matches(key.replace("_", "-"), keys, 1, 0.7)
    return f"{key}: There is no such key. " + (f"Did you mean {similar[0]}?" if similar else otherwise)


@dataclass
class Member:
    """One table. `place` names its file and its heading, for errors."""

    kind: str
    name: str
    place: str
    table: dict[str, Any] = field(repr=False)
    environment: dict[str, str] = field(default_factory=dict, repr=False)
    arguments: list[str] = field(default_factory=list, repr=False)
    values: dict[str, Any] = field(default_factory=dict, repr=False)
    """What the parser makes of the arguments."""

    def parse(self, defaults: dict[str, Any], overrides: dict[str, Any]) -> None:
        """Turn the table into arguments, with those other keys that the command has. Raises Misconfigured."""
        parameters = parameters_of(self.kind)
        options, positional = [], [self.name] if self.kind in STORED else []
        own = self._own_keys()
        if is_service(own.get("url", "")):  # The shared settings reach this member through the service.
            defaults = {key: value for key, value in defaults.items() if key not in parameters_of(SERVE)}
        for key, value in (defaults | own | overrides).items():
            if key not in parameters:
                continue
            try:
                words = list(_words(key, value, parameters[key]))
            except ValueError as error:
                raise Misconfigured(f"{self.place} {key}: {error}") from None
            if _is_option(parameters[key]):
                options += words
            else:
                positional += words
        self.arguments = [*options, "--", *positional]
        with self.naming_mistakes():
            self.values = command_of(self.kind).make_context(self.kind, list(self.arguments)).params

    def _own_keys(self) -> dict[str, Any]:
        keys, own = [*parameters_of(self.kind), *([] if self.kind in STORED else [ENVIRONMENT])], {}
        for written, value in self.table.items():
            if (key := written.replace("_", "-")) in own:
                raise Misconfigured(f"{self.place} {written}: It is given twice, with - and with _.")
            if key not in keys:
                tables = "A worker is [NAME]. Others are [schedule.NAME], [webhook.NAME], [deliver.NAME] and [serve]."
                remedy = tables if isinstance(value, dict) else f"The keys are {', '.join(sorted(keys))}."
                raise Misconfigured(f"{self.place} {unknown_key(written, keys, remedy)}")
            own[key] = value
        environment = own.pop(ENVIRONMENT, {})
        if not isinstance(environment, dict) or not all(map(_is_variable, environment.items())):
            raise Misconfigured(f'{self.place} {ENVIRONMENT}: It must be a table of strings, like {{ NAME = "text" }}.')
        self.environment = environment
        if "RECOVERY_URL" in environment:  # Otherwise the team's URL would win, as an option does.
            own.setdefault("url", environment["RECOVERY_URL"])
        return own

    def run(self, *options: str) -> int:
        """Run the command in this process, so that no list of processes shows a password. Return its exit code."""
        os.environ.update(self.environment)
        return int(command_of(self.kind).main([*options, *self.arguments], self.kind, standalone_mode=False) or 0)

    @contextmanager
    def naming_mistakes(self) -> Iterator[None]:
        """Raise the command's errors in the words of the file."""
        try:
            yield
        except typer.BadParameter as error:
            keys = [key for key, parameter in parameters_of(self.kind).items() if parameter is error.param]
            sentence = error.message or "This key is required."
            if keys and parameters_of(self.kind)[keys[0]].metavar == "SECONDS" and "a valid" in sentence:
                sentence = "It must be a number of seconds, like 600."
            raise self._mistake(keys, sentence) from error
        except OSError as error:
            raise self._mistake(self._keys_in(str(error)), f"{error.strerror}: {error.filename!r}") from error
        except RecoveryError as error:
            raise self._mistake(self._keys_in(str(error)), str(error)) from error

    def _keys_in(self, sentence: str) -> list[str]:
        """Guess which key an error is about: it begins with the key, or repeats a path, or is about the handler."""
        parameters = parameters_of(self.kind)
        first = sentence.lower().removeprefix("the ").partition(" ")[0].removeprefix("--")
        if named := [key for key, one in parameters.items() if first in (key, one.name) and self.values.get(one.name)]:
            return named
        options = [word[2:].partition("=") for word in self.arguments[: self.arguments.index("--")]]
        named = [
            key for key, _, path in options if len(path) > 1 and path in sentence and parameters[key].metavar in PATHS
        ]
        is_about_url = re.search(r"\b(URL|token|RECOVERY_TOKEN_FILE|tables)\b", sentence)
        return named or [key for key in (["url"] if is_about_url else WORK_KEYS) if key in self.table]

    def _mistake(self, keys: list[str], sentence: str) -> Misconfigured:
        sentence = sentence.replace("after --.", "with --program.").replace("after two dashes", "in --program")
        sentence = re.sub(r"(?<=for example: )-- (.+)", lambda words: json.dumps(words[1].split()), sentence)
        if "recovery " not in sentence:  # A suggested command needs its dashes.
            sentence = re.sub(rf"--({'|'.join(parameters_of(self.kind))})(?![\w-])", r"`\1`", sentence)
        return Misconfigured(f"{self.place}{f' {keys[0]}' if keys else ''}: {sentence}")


def _is_option(parameter: Any) -> bool:
    return bool(parameter.param_type_name == "option")


def _is_variable(item: tuple[str, object]) -> bool:
    name, value = item
    return bool(re.fullmatch(r"[^=\0]+", name)) and isinstance(value, str) and "\0" not in value


def _words(key: str, value: Any, parameter: Any) -> Iterator[str]:
    """Yield a key and its value as words of a command line. Raises ValueError."""
    if getattr(parameter, "is_flag", False):
        if not isinstance(value, bool):
            raise ValueError("It must be true or false.")
        yield from [f"--{key}"] if value else parameter.secondary_opts
        return
    if parameter.nargs == -1 and not isinstance(value, list):
        raise ValueError('It must be a list of words, like ["./check", "--strict"].')
    if value == [] and _is_option(parameter):  # The default would apply, which is not what an empty list says.
        raise ValueError("It is empty. Give a value, or leave out the key.")
    is_list = isinstance(value, list) and (parameter.multiple or parameter.nargs == -1)
    for item in value if is_list else [value]:
        text = _text(item, parameter.metavar)
        yield f"--{key}={text}" if _is_option(parameter) else text


def _text(value: Any, metavar: str | None) -> str:
    if isinstance(value, dict) and metavar == "JSON":
        return json.dumps(value, default=lambda moment: moment.isoformat())  # TOML has dates and times.
    if type(value) not in (str, int, float):
        raise ValueError("It must be one string or number.")
    if "\0" in str(value):
        raise ValueError("It must not contain a NUL character.")
    return os.path.expanduser(str(value)) if metavar in PATHS else str(value)  # noqa: PTH111 - a Path can raise
