"""Errors that identify the invalid option, and helpers for collecting them."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import contextmanager

from recovery.errors import InvalidEnvelope, Misconfigured, RecoveryError


class OptionError(Misconfigured):
    """Raised if an option has an unusable value.

    The `field` attribute names the option. It is empty if the error is not about a single option.
    """

    def __init__(self, field: str, sentence: str) -> None:
        super().__init__(sentence)
        self.field = field


class UsageError(OptionError):
    """Required options are missing, or options conflict. The command prints its usage along with this error."""


@contextmanager
def as_option_error(field: str, by_argument: Mapping[str, str] | None = None) -> Iterator[None]:
    """Convert a RecoveryError or OSError in the `with` block into an OptionError that names the given option."""
    try:
        yield
    except OptionError:
        raise
    except OSError as error:
        place = "" if error.filename is None else f": {error.filename!r}"
        raise OptionError(field, f"{error.strerror or error}{place}") from error
    except RecoveryError as error:
        # `by_argument` maps library argument names to option names. An error about one of those arguments is attributed
        # to the corresponding option instead of `field`.
        argument = error.field if isinstance(error, InvalidEnvelope) else ""
        raise OptionError((by_argument or {}).get(argument, field), str(error)) from error


class Mistakes(list[OptionError]):
    """A list that collects the errors from validating a command's options."""

    @contextmanager
    def about(self, field: str, by_argument: Mapping[str, str] | None = None) -> Iterator[None]:
        """Record a validation error from the `with` block instead of raising it. `field` names the option at fault."""
        try:
            with as_option_error(field, by_argument):
                yield
        except OptionError as error:
            if str(error) not in map(str, self):
                self.append(error)
