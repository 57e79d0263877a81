"""Confirms orders in batches, each in one transaction."""

import os
import signal
import sys
import time
from contextlib import suppress

import sqlalchemy as sa

from recovery import Busy, Claim, Fenced, TaskRepository, prepare_engine

BATCH_SIZE = 100
CONFIRM = sa.text("UPDATE orders SET state = 'confirmed' WHERE id = :id")


def confirm(connection: sa.Connection, order_ids: list[int]) -> list[str]:
    """Do the work of these tasks, and return their results. The driver gets all their UPDATEs in one call."""
    connection.execute(CONFIRM, [{"id": order_id} for order_id in order_ids])
    return [f"Order {order_id} is confirmed." for order_id in order_ids]


def run(connection: sa.Connection, claims: list[Claim]) -> None:
    """Finish these tasks. After an error, undo their work and try each half, until the bad task is alone."""
    tasks = TaskRepository(connection)
    try:
        with connection.begin_nested():
            results = confirm(connection, [claim.payload["order_id"] for claim in claims])
            for verdict in tasks.finish_batch(zip(claims, results, strict=True)):
                if verdict.error:
                    raise verdict.error
    except Busy:
        raise
    except Exception as error:
        if len(claims) > 1:
            middle = len(claims) // 2
            run(connection, claims[:middle])
            run(connection, claims[middle:])
        else:
            with suppress(Fenced):  # The lease has expired, or the deadline has passed.
                tasks.fail(claims[0], type(error).__name__)


def main() -> None:
    """Work until a signal arrives or, without --forever, until there is nothing to claim."""
    engine = prepare_engine(sa.create_engine(os.environ.get("DATABASE_URL", "sqlite:///shop.db")))
    stop_signals = []
    for number in (signal.SIGINT, signal.SIGTERM):
        signal.signal(number, lambda received, _: stop_signals.append(received))
    while not stop_signals:
        with suppress(Busy):  # The batch is rolled back, and claimed again.
            with engine.begin() as connection:
                claims = TaskRepository(connection).claim_batch(f"batches-{os.getpid()}", BATCH_SIZE, ["orders"])
                if claims:
                    run(connection, claims)
            if claims:
                time.sleep(0.005 if engine.name == "sqlite" else 0)  # Let other writers have a turn.
                continue
            if "--forever" not in sys.argv:
                break
        time.sleep(0.5)  # The transaction has ended, so this holds no lock.


if __name__ == "__main__":
    main()
