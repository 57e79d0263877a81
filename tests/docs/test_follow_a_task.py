"""docs/internals/follow-a-task.md shows the statements that run, and the functions that run them."""

import ast
import re
import traceback
from pathlib import Path

import sqlalchemy as sa

from recovery import InboxRepository, OutboxRepository, ReceiptRepository, Settings, TaskRepository
from tests.plugins.commands import ROOT

PAGE = (ROOT / "docs/internals/follow-a-task.md").read_text("utf-8")
SQL_FOLDER = ROOT / "recovery/repositories/sql"
SECTION = re.compile(r"^#+ `(\w+)`\n\n```sql\n(.*?)```", re.MULTILINE | re.DOTALL)
STATEMENT = re.compile(r"-- (\S+): (\S+)\n(.*?);\n", re.DOTALL)
CLAUSE = re.compile(r"INSERT INTO \w+|UPDATE \w+ SET|FROM \w+|ON CONFLICT .*? NOTHING|FOR NO KEY UPDATE|SKIP LOCKED")
COLUMN_OR_STATE = re.compile(r"'\w+'|(?<![:'\w])[a-z_]+")


def follow_a_task(connection, call):
    settings = Settings(principal="shop")
    tasks = TaskRepository(connection, settings)
    outbox = OutboxRepository(connection, settings)
    call(InboxRepository(connection, settings).send, "default", {})
    claim = call(tasks.claim, "worker")
    call(tasks.finish, call(tasks.renew, claim), "result")
    delivery = call(outbox.claim_reply, "dispatcher")
    call(ReceiptRepository(connection, settings).accept, delivery.reply_id, delivery.payload)
    call(outbox.settle, delivery, delivered=True)


def statements_by_method(connection):
    """Return the statements that each method runs, each with the functions below `sql/` that led to it."""
    statements = {}

    def call(method, *args, **options):
        statements[method.__name__] = []
        return method(*args, **options)

    def note(_connection, _cursor, statement, parameters, *_):
        codes = [frame.f_code for frame, _ in traceback.walk_stack(None)]
        functions = {(Path(code.co_filename), code.co_qualname) for code in codes}
        if any(name.partition(".")[0].endswith("Sql") for _, name in functions):
            statements[next(reversed(statements))].append((f"{statement} {parameters}", functions))

    follow_a_task(connection, call)  # The first calls also check the tables and read the limits.
    statements.clear()
    sa.event.listen(connection, "before_cursor_execute", note)
    follow_a_task(connection, call)
    return statements


def test_the_statements_are_those_of_the_general_path(backend, plain_engine, monkeypatch):
    monkeypatch.setenv("RECOVERY_SHORT_PATHS", "off")
    with plain_engine.begin() as connection:
        real = statements_by_method(connection)
    shown = {method: STATEMENT.findall(block) for method, block in SECTION.findall(PAGE)}
    assert list(shown) == list(real)
    if backend == "postgresql":
        real["finish"].append(real["finish"][-1])  # The page says that one statement does both writes.
    for method, statements in shown.items():
        for (file, function, text), (statement, functions) in zip(statements, real[method], strict=True):
            assert (SQL_FOLDER / file, function) in functions
            clauses = [each for each in CLAUSE.findall(text) if backend == "postgresql" or not is_lock(each)]
            assert [part for part in (*clauses, *COLUMN_OR_STATE.findall(text)) if part not in statement] == []


def is_lock(clause):
    return clause.startswith(("FOR", "SKIP"))


def test_the_five_files_and_the_methods_exist():
    files = re.findall(r"^\d\. `(\S+)`", PAGE, re.MULTILINE)
    assert [(SQL_FOLDER / file).is_file() for file in files] == [True] * 5
    trees = [ast.parse((SQL_FOLDER / file).read_text("utf-8")) for file in (*files, "tasks/claims.py", "../inbox.py")]
    classes = [node for tree in trees for node in tree.body if isinstance(node, ast.ClassDef)]
    methods = {f"{kind.name}.{getattr(node, 'name', '')}" for kind in classes for node in kind.body}
    assert set(re.findall(r"`([A-Z]\w+\.\w+)`", PAGE)) - methods == set()
