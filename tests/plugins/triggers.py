"""A fixture that makes the database refuse chosen writes."""

from __future__ import annotations

from collections.abc import Callable, Iterator

import pytest
import sqlalchemy as sa


@pytest.fixture
def refuse(engine: sa.Engine) -> Iterator[Callable[..., None]]:
    """Makes the database refuse each INSERT or UPDATE of a table after which a condition on NEW would hold.

    With `silently=True`, it leaves out the row and says nothing.
    """

    def create(event: str, table: str, condition: str, *, silently: bool = False) -> None:
        answer = "RETURN NULL" if silently else "RAISE EXCEPTION 'refused: secret words of the database'"
        functions = f"CREATE FUNCTION refuse() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN {answer}; END $$"
        with engine.begin() as connection:
            if engine.dialect.name == "sqlite":
                answer = "IGNORE" if silently else "ABORT, 'refused: secret words of the database'"
                body = f"BEGIN SELECT RAISE({answer}); END"
                connection.exec_driver_sql(f"CREATE TRIGGER refuse BEFORE {event} ON {table} WHEN {condition} {body}")
                return
            connection.exec_driver_sql(functions)
            trigger = f"CREATE TRIGGER refuse BEFORE {event} ON {table} FOR EACH ROW WHEN ({condition})"
            connection.exec_driver_sql(f"{trigger} EXECUTE FUNCTION refuse()")

    yield create
