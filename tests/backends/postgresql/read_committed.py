"""A plugin of pytest: the tests' own transactions ask for READ COMMITTED, as 9.4 demands. The library's do not."""

import psycopg
import sqlalchemy as sa

from recovery.storage.backends.base import BEGIN_OPTION

ASKED = "tests.read_committed"


@sa.event.listens_for(sa.Engine, "begin")
def ask_for_read_committed(connection):
    driver = connection.connection.driver_connection
    if not isinstance(driver, psycopg.Connection):
        return
    options = connection.get_execution_options()
    if connection.info.pop(ASKED, False) and "isolation_level" not in options:
        driver.isolation_level = None
    if BEGIN_OPTION not in options and driver.isolation_level is None:
        driver.isolation_level, connection.info[ASKED] = psycopg.IsolationLevel.READ_COMMITTED, True
