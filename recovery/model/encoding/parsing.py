"""Parse user-supplied JSON. Errors report the position or the exceeded limit, but never quote the input."""

from __future__ import annotations

import json
import sys
from typing import Any, NoReturn

from recovery.errors import InvalidEnvelope
from recovery.model.validation import JSON_DEPTH_MAX


def parsed_json(text: str | bytes, field: str, remedy: str = "") -> Any:
    """Parse a JSON text, and return its value. Raises InvalidEnvelope.

    If the text is too deeply nested or has a huge number, the error's `limit` attribute is set.
    """
    try:
        return json.loads(text, parse_constant=_refuse_constant)
    except json.JSONDecodeError as error:
        cause = f"{error.msg.removesuffix(' at')} at line {error.lineno}, column {error.colno}"
    except FloatingPointError:
        cause = "JSON has no NaN or Infinity"
    except UnicodeDecodeError:
        cause = "It is not text in UTF-8"
    except (RecursionError, ValueError) as error:
        raise parser_limit_error(error, field) from None
    raise InvalidEnvelope(f"{field} is not valid JSON. {cause}. {remedy}".rstrip(), field=field)


def _refuse_constant(_: str) -> NoReturn:
    raise FloatingPointError


def parser_limit_error(error: RecursionError | ValueError, field: str) -> InvalidEnvelope:
    """Build the error for valid input that Python cannot parse, because of deep nesting or a huge number."""
    if isinstance(error, RecursionError):
        return InvalidEnvelope(f"{field} must have at most {JSON_DEPTH_MAX} levels.", field=field, limit=JSON_DEPTH_MAX)
    sentence = f"{field} has a number with too many digits: the largest is about 1.8e308. Write it as a string."
    return InvalidEnvelope(sentence, field=field, limit=sys.float_info.max)
