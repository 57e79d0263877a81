"""A role may use only some tables, and not the one with the revision, and uses the repositories."""

import os
import uuid

import sqlalchemy as sa

import recovery

recovery.migrate()
role = f"web_{uuid.uuid4().hex}"
settings = recovery.Settings(principal="shop")
with sa.create_engine(os.environ["RECOVERY_URL"]).connect() as connection:  # The rollback also removes the role.
    connection.exec_driver_sql(f"CREATE ROLE {role}; GRANT ALL ON ALL SEQUENCES IN SCHEMA public TO {role}")
    for table in set(sa.inspect(connection).get_table_names()) - {
        "recovery_version",
        "task_deletions",
        "task_deleted_runs",
    }:
        connection.exec_driver_sql(f"GRANT ALL ON {table} TO {role}")
    connection.exec_driver_sql(f"SET LOCAL ROLE {role}")
    inbox = recovery.InboxRepository(connection, settings)
    tasks = recovery.TaskRepository(connection, settings)
    outbox = recovery.OutboxRepository(connection, settings)
    task_id = inbox.send("default", {}, message_id="first", key="7").task_id
    assert inbox.send("default", {}, message_id="first", key="7").duplicate
    assert tasks.cancel(inbox.send("default", {}).task_id)
    tasks.fail(tasks.claim("me"), "no stock", retryable=False)
    retry_id = tasks.retry(task_id).task_id
    tasks.finish(tasks.claim("me"), "sold")
    assert tasks.task(retry_id).result == "sold"
    assert len(tasks.tasks()) == 3
    outbox.settle(outbox.claim_reply("me"), delivered=True)
    assert recovery.JournalRepository(connection, settings).of(task_id)
