"""Parses one table of a `recovery up` TOML file as the options of a command, such as `recovery work`.

Values are validated by the same option definitions as on the command line.
"""

from __future__ import annotations

import difflib
import json
import os
import re
from collections.abc import Collection, Mapping
from functools import cache
from typing import Any, Final, TypeVar

import typer

from recovery.cli.command import CommandOptions, command_of
from recovery.cli.input.mistakes import Mistakes, OptionError
from recovery.model.encoding.parsing import parser_limit_error

ENVIRONMENT: Final = "env"
PATHS: Final = ("FILE", "FOLDER")
Kind = TypeVar("Kind", bound=CommandOptions)


@cache
def parameters_of(kind: type[CommandOptions]) -> dict[str, Any]:
    """Return a command's options and arguments, keyed by their TOML key (`pause-after` for `--pause-after`)."""
    return {
        max(parameter.opts, key=len).removeprefix("--"): parameter
        for parameter in command_of(kind).params
        if not (_is_option(parameter) and parameter.hidden)
    }


def unknown_key(key: str, keys: Collection[str], otherwise: str) -> OptionError:
    """Return the error for an unknown TOML key, with a suggestion if a valid key has a similar spelling."""
    similar = difflib.get_close_matches(key.replace("_", "-"), keys, 1, 0.7)
    return OptionError(key, "There is no such key. " + (f"Did you mean {similar[0]}?" if similar else otherwise))


def known_keys(table: Mapping[str, Any], keys: Collection[str], mistakes: Mistakes) -> dict[str, Any]:
    """Return the entries of a TOML table that have valid keys, and record errors for unknown or duplicate keys.

    Underscores in the keys are replaced by dashes.
    """
    values = {}
    for written, value in table.items():
        if (key := written.replace("_", "-")) in values:
            mistakes.append(OptionError(written, "It is given twice, with - and with _."))
        elif key in keys:
            values[key] = value
        else:
            others = "[schedule.NAME], [webhook.NAME], [deliver.NAME], [limit.QUEUE] and [serve]"
            tables = f"A worker is [NAME]. Others are {others}."
            remedy = tables if isinstance(value, dict) else f"The keys are {', '.join(sorted(keys))}."
            mistakes.append(unknown_key(written, keys, remedy))
    return values


def read_environment(value: object, mistakes: Mistakes) -> dict[str, str]:
    """Return the environment variables in a TOML table's `env` key.

    If the value is invalid, record an error and return an empty dictionary.
    """
    if isinstance(value, dict) and all(_is_variable(*item) for item in value.items()):
        return value
    mistakes.append(OptionError(ENVIRONMENT, 'It must be a table of strings, like { NAME = "text" }.'))
    return {}


def read_options(kind: type[Kind], values: Mapping[str, Any], mistakes: Mistakes) -> Kind | None:
    """Build a command's `CommandOptions` from a TOML table, ignoring unknown keys.

    Append any validation errors to `mistakes`. Return the options only if that list is empty, and None otherwise.
    """
    command = command_of(kind)
    context = command.context_class(command)
    by_field = {parameter.name: values[key] for key, parameter in parameters_of(kind).items() if key in values}
    for parameter in command.params:
        try:
            texts = (
                {parameter.name: _as_command_line_value(by_field[parameter.name], parameter)}
                if parameter.name in by_field
                else {}
            )
            parameter.handle_parse_result(context, texts, [])
        except typer.BadParameter as error:
            mistakes.append(OptionError(parameter.name, error.message or "This key is required."))
        except RecursionError as error:
            mistakes.append(OptionError(parameter.name, str(parser_limit_error(error, "It"))))
        except ValueError as error:  # Also Misconfigured, from the callback of an option.
            mistakes.append(OptionError(parameter.name, str(error)))
    return None if mistakes else command.callback(**context.params)


def key_of(kind: type[CommandOptions], field: str) -> str:
    """Convert an option's Python name to its TOML key, such as `pause_after` to `pause-after`.

    An unknown name is returned unchanged.
    """
    return next((key for key, parameter in parameters_of(kind).items() if parameter.name == field), field)


def replace_flags_with_keys(kind: type[CommandOptions], sentence: str) -> str:
    """Rewrite an error message so that it refers to TOML keys instead of command-line flags."""
    sentence = sentence.replace("after --.", "with --program.").replace("after two dashes", "in --program")
    sentence = re.sub(r"(?<=for example: )-- (.+)", lambda words: json.dumps(words[1].split()), sentence)
    if "recovery " in sentence:  # A suggested command needs its dashes.
        return sentence
    return re.sub(rf"--({'|'.join(parameters_of(kind))})(?![\w-])", r"`\1`", sentence)


def _is_option(parameter: Any) -> bool:
    return bool(parameter.param_type_name == "option")


def _is_variable(name: str, value: object) -> bool:
    return bool(re.fullmatch(r"[^=\0]+", name)) and isinstance(value, str) and "\0" not in value


def _as_command_line_value(value: Any, parameter: Any) -> bool | str | list[str]:
    """Convert a TOML value to the form that Click would get from the command line. Raises ValueError."""
    if getattr(parameter, "is_flag", False):
        if not isinstance(value, bool):
            raise ValueError("It must be true or false.")
        return value
    if parameter.nargs == -1 and not isinstance(value, list):
        raise ValueError('It must be a list of strings, like ["./check", "--strict"].')
    if value == [] and _is_option(parameter):  # Click would silently use the default for an empty list.
        raise ValueError("It is empty. Give a value, or leave out the key.")
    if parameter.multiple or parameter.nargs == -1:
        return [_text(item, parameter.metavar) for item in (value if isinstance(value, list) else [value])]
    return _text(value, parameter.metavar)


def _text(value: Any, metavar: str | None) -> str:
    if isinstance(value, dict) and metavar == "JSON":
        return json.dumps(value, default=lambda moment: moment.isoformat())  # TOML has dates and times.
    if type(value) not in (str, int, float):
        raise ValueError("It must be one string or number.")
    if "\0" in str(value):
        raise ValueError("It must not contain a NUL character.")
    return os.path.expanduser(str(value)) if metavar in PATHS else str(value)  # noqa: PTH111 - a Path can raise
