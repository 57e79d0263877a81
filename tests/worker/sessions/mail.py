"""A mail task for functions with a session to send, and how to run those functions."""

import pytest
import sqlalchemy as sa

from recovery.testing import run_claimable, sent

coroutines = pytest.mark.parametrize("way", ["coroutines"], indirect=True)


def mail_of(app):
    return app.task(lambda to: None, name="mail", queue="mail")


def mails(queue):
    return sorted(task.payload["to"] for task in sent(queue, "mail"))


def run(shop, *messages):
    acks = shop.queue.send_all(messages)
    run_claimable(shop.queue, shop.app, queues=["default"])
    return [shop.queue.task(ack.task_id) for ack in acks]


WAITING = sa.text("SELECT count(*) FROM pg_locks WHERE NOT granted AND pg_backend_pid() = ANY(pg_blocking_pids(pid))")
