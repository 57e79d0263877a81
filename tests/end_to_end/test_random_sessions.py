"""Whatever a function does with its session, its rows, its messages and its task's state agree (clause 4.26)."""

import asyncio
import contextlib
import contextvars
import os
import random
from collections import defaultdict
from concurrent.futures import ThreadPoolExecutor

import pytest
import sqlalchemy as sa
from flask import Flask
from flask_sqlalchemy import SQLAlchemy
from sqlalchemy.ext.asyncio import async_scoped_session, async_sessionmaker, create_async_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, mapped_column, scoped_session, sessionmaker
from sqlalchemy.util import await_only, greenlet_spawn

from recovery import App
from recovery.storage.log import warn_once
from recovery.testing import run_claimable, sent
from tests.plugins.seeds import new_seeds

pytestmark = pytest.mark.long_module
HARMLESS = ("add", "add", "insert", "flush", "read", "send", "nested", "nested_undone", "rollback")
SENDS = ("plain_send", "get_queue", "second_app", "listener", "gather")
ELSEWHERE = ("fork", "bare_thread", "inner_add", "inner_insert", "detached")
CLOSING = ("close", "close", "remove", "remove", "with")
HARMFUL = (
    "commit",
    "commit_connection",
    "commit_text",
    "roll_back_connection",
    "deferred",
    "kill",
    "duplicate",
    "raise",
)
RARE_PROGRAMS = (["remove", "insert"], ["remove", "gather", "rollback"])
"""Every run includes these, because few seeds produce them."""
KINDS = ("sessionmaker", "scoped", "flask", "async", "async_scoped")


class Base(DeclarativeBase):
    pass


class Row(Base):
    __tablename__ = "entries"
    name: Mapped[str] = mapped_column(primary_key=True)
    parent: Mapped[str | None] = mapped_column(sa.ForeignKey("entries.name", deferrable=True, initially="DEFERRED"))


class Program:
    """One function. `expected` has what it may believe to be stored if it ends as done."""

    def __init__(self, name, chance):
        self.name, self.expected, self.closed_changes = name, set(), False
        self.warned_of = set()
        self.sent_by_child = set()
        self.steps = chance.choices(
            [*HARMLESS * 3, *SENDS * 2, *ELSEWHERE, *CLOSING * 2, *HARMFUL], k=chance.randint(1, 6)
        )
        self.swallows, self.uses_registry = chance.random() < 0.5, chance.random() < 0.7

    def run(self, session, world):
        for number, step in enumerate(self.steps):
            if self.uses_registry and hasattr(world.factory, "registry"):
                session = getattr(world.factory(), "sync_session", world.factory())
            with contextlib.suppress(*[Exception] * self.swallows):
                getattr(self, f"do_{step}")(session, world, f"{self.name}/{number}")

    def do_add(self, session, world, name, parent=None):
        session.add(Row(name=name, parent=parent))
        self.expected.add(name)

    def do_insert(self, session, world, name):
        session.execute(sa.insert(Row).values(name=name))
        self.expected.add(name)

    def do_flush(self, session, world, name):
        session.flush()

    def do_read(self, session, world, name):
        session.execute(sa.select(Row).where(Row.name == "taken").with_for_update(read=True)).all()

    def do_send(self, session, world, name):
        world.mail.using(message_id=name).on(session).send()
        self.expected.add(name)

    def do_plain_send(self, session, world, name):
        world.mail.using(message_id=name).send()
        self.expected.add(name)

    def do_get_queue(self, session, world, name):
        world.app.get_queue().send("mail", {}, message_id=name)
        self.expected.add(name)

    def do_second_app(self, session, world, name):
        world.other_mail.using(message_id=name).send()
        self.expected.add(name)

    def do_listener(self, session, world, name):
        sa.event.listen(session, "after_flush", lambda *_: self.do_plain_send(session, world, f"{name}+"), once=True)
        self.do_add(session, world, name)

    def do_gather(self, session, world, name):
        """Two asyncio tasks send at once, or two threads with the attempt's context. Either may fail alone."""
        names = [f"{name}a", f"{name}b"]
        mails = [world.mail.using(message_id=each) for each in names]
        if world.kind.startswith("async"):
            futures = [asyncio.create_task(mail.send_async()) for mail in mails]
            await_only(asyncio.wait(futures))
        else:
            with ThreadPoolExecutor(2) as pool:
                futures = [pool.submit(contextvars.copy_context().run, mail.send) for mail in mails]
        self.expected.update(each for each, future in zip(names, futures, strict=True) if future.exception() is None)
        for future in futures:
            future.result()

    def do_fork(self, session, world, name):
        if world.engine.dialect.name == "sqlite" and world.slots > 1:
            return  # The child might wait for another slot's write lock.
        if (child := os.fork()) == 0:
            try:
                world.mail.using(message_id=name).send()
                os._exit(0)
            finally:
                os._exit(1)
        if os.waitpid(child, 0)[1] == 0:
            self.sent_by_child.add(name)

    def do_bare_thread(self, session, world, name):
        if world.engine.dialect.name == "postgresql":  # On SQLite, it might wait for this very function.
            with ThreadPoolExecutor(1) as pool:
                pool.submit(world.other_mail.using(message_id=name).send).result()
            self.warned_of.add(name)

    def do_inner_add(self, session, world, name):
        world.in_inner_scope(lambda inner: self.do_add(inner, world, name))

    def do_inner_insert(self, session, world, name):
        if world.engine.dialect.name == "postgresql":  # As above.
            world.in_inner_scope(lambda inner: self.do_insert(inner, world, name))

    def do_detached(self, session, world, name):
        rows = []
        if world.kind == "flask":  # The end of its inner scope detaches the row.
            world.in_inner_scope(lambda inner: rows.append(inner.get_one(Row, "taken")))
            rows[0].name = name
            self.expected.add(name)

    def do_nested(self, session, world, name):
        with session.begin_nested():
            session.add(Row(name=name))
        self.expected.add(name)

    def do_nested_undone(self, session, world, name):
        with contextlib.suppress(sa.exc.IntegrityError), session.begin_nested():
            session.execute(sa.insert(Row).values(name=name))
            session.execute(sa.insert(Row).values(name="taken"))

    def do_rollback(self, session, world, name):
        session.rollback()
        self.expected.clear()

    def do_close(self, session, world, name):
        session.close()

    def do_remove(self, session, world, name):
        if asyncio.iscoroutine(removal := getattr(world.factory, "remove", session.close)()):
            await_only(removal)

    def do_with(self, session, world, name):
        with session:
            session.scalar(sa.text("SELECT 1"))

    def do_commit(self, session, world, name):
        session.commit()

    def do_commit_connection(self, session, world, name):
        session.connection().commit()

    def do_commit_text(self, session, world, name):
        session.execute(sa.text("/* now */ commit"))

    def do_roll_back_connection(self, session, world, name):
        session.connection().rollback()

    def do_deferred(self, session, world, name):
        self.do_add(session, world, name, parent="missing")

    def do_kill(self, session, world, name):
        if world.engine.dialect.name == "sqlite":
            session.connection().invalidate()
        else:
            session.execute(sa.text("SELECT pg_terminate_backend(pg_backend_pid())"))

    def do_duplicate(self, session, world, name):
        session.add(Row(name="taken"))
        session.flush()

    def do_raise(self, session, world, name):
        raise KeyError

    def must_succeed(self):
        """Closing is harmless while nothing is added or written."""
        has_changes = False
        for step in self.steps:
            if step in (*HARMFUL, *ELSEWHERE) or (step in CLOSING and has_changes):
                return False
            has_changes = step != "rollback" and (has_changes or step not in ("flush", "read", *CLOSING))
        return True


class World:
    def __init__(self, kind, url, slots, stack):
        url = url.replace("postgresql://", "postgresql+psycopg://")
        self.kind = kind
        self.slots = slots
        self.engine = used = sa.create_engine(url)
        stack.callback(self.engine.dispose)
        self.factory = scoped_session(sessionmaker(used)) if kind == "scoped" else sessionmaker(used)
        if kind == "flask":  # Its context is pushed at import, as in many modules for Celery.
            db, site = SQLAlchemy(), Flask(__name__)
            site.config["SQLALCHEMY_DATABASE_URI"] = url
            db.init_app(site)
            self.site = site
            stack.enter_context(site.app_context())
            self.factory, used = db.session, db.engine
            stack.callback(used.dispose)
        elif kind.startswith("async"):
            engine = create_async_engine(url.replace("sqlite:", "sqlite+aiosqlite:"))
            self.factory, used = async_sessionmaker(engine), engine.sync_engine
            if kind == "async_scoped":
                self.factory = async_scoped_session(self.factory, asyncio.current_task)
        if used.dialect.name == "sqlite":
            sa.event.listen(used, "connect", lambda driver, _: driver.cursor().execute("PRAGMA foreign_keys = ON"))
        self.app, self.programs, self.in_use = App(session=self.factory), {}, []
        self.app.queue("default", slots=slots, pause_after=0)
        self.app.on_stop(lambda: self.in_use.append(used.pool.checkedout()))
        self.mail = App().task(lambda: None, name="mail", queue="mail")
        self.other_mail = App(url=url, principal="post").task(lambda: None, name="mail", queue="mail")

        async def coroutine(session, name: str):
            await session.run_sync(self.programs[name].run, self)

        def function(session, name: str):
            self.programs[name].run(session, self)

        self.work = self.app.task(coroutine if kind.startswith("async") else function, session=True, max_attempts=1)
        if kind.startswith("async"):
            self.app.on_stop(engine.dispose)

    def in_inner_scope(self, change):
        if self.kind == "flask":
            with self.site.app_context():
                change(self.factory())
        elif self.kind == "async_scoped":
            await_only(asyncio.create_task(greenlet_spawn(lambda: change(self.factory().sync_session))))
        elif self.kind == "scoped":
            with ThreadPoolExecutor(1) as pool:
                pool.submit(contextvars.copy_context().run, lambda: change(self.factory())).result()


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
@pytest.mark.parametrize(("seed", "count"), [(0, 30), *new_seeds(1, 400)])
@pytest.mark.parametrize("slots", [1, 3])
@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.every_case
def test_4_26_rows_and_states_agree(open_queue, database_url, backend, kind, slots, seed, count, caplog):
    warn_once.cache_clear()
    queue, chance = open_queue(principal="shop", busy_seconds=60), random.Random(f"{seed} {kind} {slots}")
    with contextlib.ExitStack() as stack:
        world = World(kind, database_url, slots, stack)
        with world.engine.begin() as connection:
            Base.metadata.create_all(connection)
            connection.execute(sa.insert(Row).values(name="taken"))
        world.programs = {str(number): Program(str(number), chance) for number in range(count)}
        for number, steps in enumerate(RARE_PROGRAMS):
            vars(world.programs[str(number)]).update(steps=steps, uses_registry=True)
        queue.send_all(world.work.using(message_id=name).message(name) for name in world.programs)
        run_claimable(queue, world.app)
        with world.engine.connect() as connection:
            names = [*connection.scalars(sa.select(Row.name)), *(task.message_id for task in sent(queue, "mail"))]
    stored = defaultdict(set)
    for name in names:
        stored[name.partition("/")[0]].add(name)
    for task in sent(queue, "default"):
        program = world.programs[task.message_id]
        story = (program.steps, program.swallows, program.uses_registry, task.reason)
        assert task.state in ("done", "failed"), story
        separate = program.warned_of | program.sent_by_child
        assert stored[program.name] == separate | (program.expected if task.state == "done" else set()), story
        assert not program.warned_of or "outside its session" in caplog.text, story
        if program.must_succeed() and (slots == 1 or backend == "postgresql"):  # SQLite's writers can get Busy.
            assert task.state == "done", story
    assert world.in_use == [0]
