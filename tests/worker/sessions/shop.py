"""A small application whose functions take a SQLAlchemy session."""

import functools

import pytest
import sqlalchemy as sa
from sqlalchemy.ext.asyncio import async_sessionmaker, create_async_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, mapped_column, sessionmaker

from recovery.testing import run_claimable

plain = pytest.mark.parametrize("way", ["main thread"], indirect=True)


class Base(DeclarativeBase):
    pass


class Point(Base):
    __tablename__ = "points"
    id: Mapped[int] = mapped_column(primary_key=True)
    order_id: Mapped[int]


class Shop:
    """An application with an engine as it comes. Its functions are plain, or coroutines with an AsyncSession."""

    def __init__(self, queue, url, way):
        self.queue, self.app, self._is_async = queue, way.app, way.name == "coroutines"
        url = url.replace("postgresql://", "postgresql+psycopg://")
        self.engine = self.used_engine = sa.create_engine(url)
        Base.metadata.create_all(self.engine)
        self.app.session = sessionmaker(self.engine)
        if self._is_async:
            engine = create_async_engine(url.replace("sqlite:", "sqlite+aiosqlite:"), poolclass=sa.NullPool)
            self.app.session, self.used_engine = async_sessionmaker(engine), engine.sync_engine
        self.failures = []
        self.app.on_failure(lambda error, claim: self.failures.append((type(error).__name__, claim.is_final)))

    def task(self, **options):
        def register(function):
            @functools.wraps(function)
            async def coroutine(session, *args, **kwargs):
                return await session.run_sync(function, *args, **kwargs)

            return self.app.task(coroutine if self._is_async else function, session=True, **options)

        return register

    def run(self, message):
        task_id = self.queue.send(message).task_id
        self.outcomes = run_claimable(self.queue, self.app)
        assert self.engine.pool.checkedout() == 0
        return self.queue.task(task_id)

    def points(self):
        with self.engine.connect() as connection:
            return connection.scalars(sa.select(Point.order_id).order_by(Point.id)).all()


@pytest.fixture
def shop(open_queue, database_url, way):
    shop = Shop(open_queue(principal="shop"), database_url, way)
    yield shop
    shop.engine.dispose()
