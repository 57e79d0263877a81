"""No queue at all: a session inserts rows into a table of jobs, whose states have an index."""

import sqlalchemy as sa
from session_senders import DRIVER_NAMES, transactions
from workloads import arguments_of, measure_sends

JOBS = sa.Table(
    "jobs",
    sa.MetaData(),
    sa.Column("id", sa.Integer, primary_key=True),
    sa.Column("function", sa.Text),
    sa.Column("arguments", sa.JSON),
    sa.Column("state", sa.Text, index=True),
)
INSERT = sa.insert(JOBS)


def send_cost(url, tasks, driver):
    def job(number):
        return {"function": "notify", "arguments": arguments_of(number), "state": "pending"}

    def send(session, number):
        return session.execute(INSERT, job(number))

    def send_all(session, numbers):
        return session.execute(INSERT, [job(number) for number in numbers])

    create_table(url)
    with transactions(url, driver) as commit:
        yield from measure_sends(commit, send, send_all, tasks)


def create_table(url):
    is_sqlite = url.startswith("sqlite")
    engine = sa.create_engine(sa.make_url(url).set(drivername=DRIVER_NAMES["sqlite3" if is_sqlite else "psycopg"]))
    if is_sqlite:
        with engine.connect() as connection:
            connection.exec_driver_sql("PRAGMA journal_mode = WAL")
    JOBS.create(engine)
    engine.dispose()
