"""The generated parts of docs/reference/tables.md: the tables, and the SQL of a claim."""

import inspect
import re
import tempfile
import textwrap
from pathlib import Path

import sqlalchemy as sa
from sqlalchemy.dialects.postgresql import psycopg
from sqlalchemy.dialects.sqlite import pysqlite

from recovery import Queue, migrate, open_engine
from recovery.repositories.sql.short_paths import claim_statement
from recovery.repositories.sql.tasks.claimable import QueryVariant
from recovery.storage import schema

PAGE = Path(__file__).resolve().parents[2] / "docs/reference/tables.md"
GENERATED = re.compile(r"(<!-- make reference: (\w+) -->\n).*?(<!-- end -->)", re.DOTALL)
DIALECTS = {"sqlite": pysqlite.dialect(paramstyle="named"), "postgresql": psycopg.dialect(paramstyle="named")}


def page():
    """Return the page with its generated parts made anew."""
    with tempfile.TemporaryDirectory() as folder:
        url = f"sqlite:///{folder}/queue.db"
        migrate(url)
        statements = claim_statements(url)
    short = claim_statement(schema.tables(), QueryVariant(is_one=True), has_ends=False)
    parts = {"tables": tables(), "sqlite": sql(statements, "sqlite"), "postgresql": sql([(short, [])], "postgresql")}
    return GENERATED.sub(lambda match: f"{match[1]}{parts[match[2]]}\n{match[3]}", PAGE.read_text())


def tables():
    """Describe each table by the docstring of its definition."""
    lines = ["| Table | Holds | Columns (**primary key**) |", "|---|---|---|"]
    names = {table: name for name, table in vars(schema.tables()).items()}
    for name, table in schema.tables().metadata.tables.items():
        definition = getattr(schema, f"_{names[table]}")
        purpose = " ".join(inspect.getdoc(definition).split("\n\n")[0].split())
        columns = ", ".join(f"**{column.name}**" if column.primary_key else column.name for column in table.c)
        lines.append(f"| `{name}` | {purpose} | {columns} |")
    return "\n".join(lines)


def claim_statements(url):
    """Claim a task, and return each statement that ran with the names of its parameters."""
    statements, engine = [], open_engine(url)
    with Queue(engine, principal="me") as queue:
        queue.send("default", {})

        @sa.event.listens_for(engine, "before_execute")
        def record(_connection, statement, _many, parameters, _options):
            statements.append((statement, list(parameters)))

        assert queue.claim("worker")
    engine.dispose()
    return statements


def sql(statements, backend):
    """Return the statements as a block of SQL for one database."""
    compiled = [statement.compile(dialect=DIALECTS[backend], column_keys=names) for statement, names in statements]
    return "```sql\n" + "\n\n".join(indented(f"{statement};") for statement in compiled) + "\n```"


def indented(statement):
    """Give each clause a line, indented by its depth in parentheses."""
    lines, depth = [], 0
    for clause in re.split(r"\s+(?=FROM [^c]|WHERE |AND |ORDER BY |LIMIT |FOR |LEFT |(?<!OUTER )JOIN )", statement):
        indent = "    " * depth + ("  " if clause.startswith("AND") else "")
        lines += textwrap.wrap(" ".join(clause.split()), 110, initial_indent=indent, subsequent_indent=indent + " " * 7)
        depth += clause.count("(") - clause.count(")")
    return "\n".join(lines)
