"""Fixtures of the embedded worker."""

import pytest

from recovery import App
from recovery.worker.execution.state import SILENCER, task_logger


@pytest.fixture
def app(database_url):
    app = App(url=database_url, principal="shop")
    yield app
    app.database.current_queue().close()


@pytest.fixture(autouse=True)
def _restore_logging():
    yield
    task_logger.addHandler(SILENCER)
