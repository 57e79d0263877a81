"""Clause 9.14: the tables in a schema of their own."""

import pytest
import sqlalchemy as sa
from sqlalchemy.orm import Session, sessionmaker

import recovery
from recovery import InboxRepository, Queue, SchemaMismatch, Settings, migrate, open_engine
from recovery.testing import run_claimable
from tests.plugins.commands import ROOT, wait_for
from tests.plugins.databases import only_postgresql
from tests.plugins.service import Api

SCHEMA = "user"
"""A reserved word, which every statement has to quote."""


@pytest.fixture
def database_url(empty_url):
    migrate(empty_url, schema=SCHEMA)
    return empty_url


def test_9_14_the_same_code_on_both_databases(database_url, engine, monkeypatch):
    """By the argument or by the variable, in the queue's transactions and in the caller's."""
    with Queue.open(database_url, principal="shop", schema=SCHEMA) as queue, engine.begin() as connection:
        queue.on(connection).send("default", {}, key="k")
        InboxRepository(connection, Settings(principal="shop", schema=SCHEMA)).send("default", {}, key="k")
    monkeypatch.setenv("RECOVERY_SCHEMA", SCHEMA)
    with Queue.open(database_url) as queue:
        queue.finish(queue.claim("w"), 1)
        queue.cancel(task_id := queue.claim("w").task_id)
        queue.retry(task_id)
        queue.restored()
        queue.reconcile()  # It passes the key of the cancelled task on.
        assert ([task.state for task in queue.tasks()], queue.purge()) == (["pending", "cancelled", "done"], 0)


@pytest.mark.slow
@only_postgresql
def test_9_14_beside_a_tenant(database_url, engine):
    """Its map and its search path do not move the tables. Without a schema they would, and the error says so."""
    migrate(database_url, schema="public")
    tenant = engine.execution_options(schema_translate_map={None: "tenant"})
    with Queue.open(database_url, principal="shop", schema=SCHEMA) as queue, Queue.open(database_url) as unqualified:
        with Session(tenant) as session, session.begin():
            with pytest.raises(SchemaMismatch, match="schema_translate_map"):
                unqualified.on(session).tasks()
            session.execute(sa.text("SET LOCAL search_path = tenant"))
            queue.on(session).send("mail", {})
        assert (len(queue.tasks()), unqualified.tasks()) == (1, [])


@pytest.mark.slow
@only_postgresql
@pytest.mark.parametrize(
    ("query", "schema", "advice"),
    [
        ("", None, f"but in '{SCHEMA}'. Specify their schema with --schema, schema= or RECOVERY_SCHEMA.$"),
        ("?options=-csearch_path%3Dmissing", None, "^The search path contains no existing schema"),
        ("", "jobs", "missing.*Alembic.*run: recovery migrate --url [^ *]+ --schema jobs$"),
    ],
)
def test_9_14_tables_that_are_not_found(database_url, query, schema, advice):
    """The advice is one that helps."""
    with pytest.raises(SchemaMismatch, match=advice) as raised:
        Queue.open(database_url + query, schema=schema)
    assert ("migrate" in str(raised.value)) == bool(schema)


@pytest.mark.slow
@only_postgresql
def test_9_14_tables_in_the_default_schema(empty_url, engine):
    """Somebody has migrated without the schema that the queue names."""
    migrate(empty_url, schema="public")
    advice = "in the default schema, not in 'jobs'. To use them, leave out"
    with pytest.raises(SchemaMismatch, match=advice):
        Queue.open(empty_url, schema="jobs")
    queue = Queue.open(empty_url, schema="jobs", lazy=True)
    with queue, engine.begin() as connection, pytest.raises(SchemaMismatch, match=advice):
        queue.on(connection)


@pytest.mark.slow
@only_postgresql
def test_9_14_the_command(command):
    """`--schema` reaches a worker's processes and its handler, and suggested commands repeat it."""
    assert command.run("status", "--schema", "jobs").err.endswith(" recovery migrate --schema jobs\n")
    assert "lower-case" in command.run("status", "--schema", "Jobs").err
    assert command.run("send", "--as", "me", "--payload", "{}", RECOVERY_SCHEMA=SCHEMA).code == 0
    assert f"--schema {SCHEMA}" in command.run("status", "--schema", SCHEMA, RECOVERY_SCHEMA="jobs").out
    (command.folder / "counts.py").write_text("import recovery\ndef run(_): return len(recovery.Queue.open().tasks())")
    assert command.run("work", "--handler", "counts:run", "--drain", "--schema", SCHEMA).code == 0
    with Queue.open(command.url, schema=SCHEMA) as queue:
        assert queue.tasks()[0].result == 1


@pytest.mark.slow
@only_postgresql
def test_9_14_doctor(command):
    """An index of the same name in another schema does not count."""
    migrate(command.url, schema="public")
    assert command.run("doctor", "--schema", SCHEMA).code == 0
    engine = open_engine(command.url)
    with engine.begin() as connection:
        connection.exec_driver_sql(f'DROP INDEX "{SCHEMA}".ix_tasks_claimable')
    engine.dispose()
    assert f'ON "{SCHEMA}".tasks' in " ".join(command.run("doctor", "--schema", SCHEMA).out.split())
    assert command.run("doctor").code == 0


@pytest.mark.slow
@only_postgresql
@pytest.mark.parametrize("arguments", [("--schema", "jobs", "--handler", "work_of:ok"), ("team.toml",)])
def test_9_14_up(command, arguments):
    """It migrates, serves and works in the schema of its option or of its file."""
    (command.folder / "team.toml").write_text('schema = "jobs"\n[one]\nhandler = "work_of:ok"')
    api = Api(command, "up", *arguments)
    token = command.run("token", "create", "shop", "--send", "default", "--schema", "jobs").out.strip()
    task_id = api.call("POST", "/v1/tasks", {"to": "default", "payload": {"n": 1}}, token)[1]["task"]
    with Queue.open(command.url, schema="jobs") as queue:
        wait_for(lambda: queue.task(task_id).result == {"n": 1})


@pytest.mark.slow
@only_postgresql
def test_9_14_deliver(command, receiver_url):
    """The receiver can have another schema, or none."""
    with Queue.open(command.url, principal="shop", schema=SCHEMA) as queue:
        queue.cancel(queue.send("default", {}).task_id)
        assert command.run("deliver", "--schema", SCHEMA, "--to", receiver_url, "--to-schema", "", "--drain").code == 0
        assert queue.counts().delivery["sent"] == 1


@pytest.mark.slow
@only_postgresql
@pytest.mark.parametrize(("query", "schema"), [("", "jobs"), ("?options=-csearch_path%3Dpublic", None)])
def test_9_14_a_chosen_second_set_of_tables_gets_a_warning(empty_url, caplog, query, schema):
    migrate(empty_url, schema=None if schema else "jobs")
    assert "second" not in caplog.text
    for _ in range(2):
        migrate(empty_url + query, schema=schema)
    assert caplog.text.count("a second, empty set of tables") == 1


@pytest.mark.slow
@only_postgresql
def test_9_14_the_recipe_for_tenants(database_url, engine):
    guide = (ROOT / "docs/reference/connections.md").read_text().partition("## One schema per tenant")[2]
    recipe = {"recovery": recovery, "sa": sa, "Session": sessionmaker(engine)}
    exec(guide.split("```")[1].removeprefix("py").replace('"jobs"', repr(SCHEMA)), recipe)
    tenants = ("acme", "Bolt Ltd")
    for tenant in tenants:
        with Session(engine) as session, session.begin():
            session.execute(sa.text(f'CREATE SCHEMA "{tenant}"'))
            session.execute(sa.text(f"""CREATE TABLE "{tenant}".orders AS SELECT 1 AS id, 'new' AS state"""))
            recipe["request_invoice"](session, tenant, 1)
    with Queue.open(database_url, principal="shop", schema=SCHEMA) as queue:
        run_claimable(queue, recipe["app"])
    recipe["app"].get_queue().close()
    with engine.connect() as connection:
        for tenant in tenants:
            assert connection.scalar(sa.text(f'SELECT state FROM "{tenant}".orders')) == "invoiced"
