"""Texts that nobody may see, and where they could appear."""

from __future__ import annotations

import logging
import pickle
import secrets
import traceback
from collections.abc import Iterable
from typing import Self

LOGGERS = ("", "recovery", "sqlalchemy", "sqlalchemy.engine", "sqlalchemy.pool", "psycopg", "alembic", "asyncio")


class Secrets:
    """A random text for each place where a caller may put something secret."""

    def __init__(self) -> None:
        for name in ("payload", "key", "result", "reason", "error", "password"):
            setattr(self, name, f"{name}{secrets.token_hex(8)}")

    def found_in(self, texts: Iterable[str]) -> set[str]:
        """Return the names of the secrets that can be read."""
        everything = "\n".join(texts)
        return {name for name, text in vars(self).items() if text in everything}


class Logs(logging.Handler):
    """Everything that any library logs meanwhile, at any level."""

    def __init__(self) -> None:
        super().__init__()
        self.texts: list[str] = []

    def emit(self, record: logging.LogRecord) -> None:
        """Keep a record, and what programs that read records would see."""
        self.texts += [self.format(record), repr(vars(record))]

    def __enter__(self) -> Self:
        self._levels = {name: logging.getLogger(name).level for name in LOGGERS}
        for name in LOGGERS:
            logging.getLogger(name).setLevel(logging.DEBUG)
        logging.getLogger().addHandler(self)
        return self

    def __exit__(self, *_: object) -> None:
        logging.getLogger().removeHandler(self)
        for name, level in self._levels.items():
            logging.getLogger(name).setLevel(level)


def shown(error: BaseException) -> list[str]:
    """Return everything that an error and its causes show, also after they were sent to another process."""
    copied = pickle.loads(pickle.dumps(error))
    return [*traceback.format_exception(error), repr(error), str(copied), repr(vars(copied))]
