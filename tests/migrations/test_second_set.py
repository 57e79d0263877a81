"""A migration does not create a second set of tables by accident (9.14)."""

from concurrent.futures import ThreadPoolExecutor

import pytest
import sqlalchemy as sa

from recovery import Misconfigured, Queue, alembic_upgrade, migrate
from recovery.storage.schema import VERSION
from tests.migrations.engines import in_revision, plain_engine, table_names
from tests.migrations.locks import wait_for_waiters
from tests.migrations.samples import run_script
from tests.plugins.commands import PATIENCE_SECONDS
from tests.plugins.databases import only_postgresql

pytestmark = [only_postgresql, pytest.mark.slow]
REFUSAL = r'second set of tables.*schema="public".*schema="acme".*Nothing was changed'


@pytest.fixture
def url(database_url):
    run_script(database_url, "CREATE SCHEMA acme")
    return database_url


def migrate_after(url, statement, **options):
    with plain_engine(url).begin() as connection:
        connection.exec_driver_sql(statement)
        return migrate(connection, **options)


@pytest.mark.parametrize(
    "statement",
    ["SET search_path = acme", "SET LOCAL search_path = acme", "SELECT set_config('search_path', 'acme', true)"],
)
def test_9_14_migrating_a_tenant_is_refused_and_its_transaction_goes_on(url, statement):
    with in_revision(url) as connection:
        connection.exec_driver_sql(statement)
        for upgrade in (lambda: migrate(connection), lambda: alembic_upgrade("0011")):
            with pytest.raises(Misconfigured, match=REFUSAL):
                upgrade()
        connection.exec_driver_sql("CREATE TABLE orders (id integer)")
    assert table_names(url, "acme") == ["orders"]


def test_9_14_an_engine_whose_listener_sets_the_path_is_refused(url):
    engine = plain_engine(url, isolation_level="AUTOCOMMIT")
    sa.event.listen(engine, "checkout", lambda driver, *_: driver.execute("SET search_path = acme"))
    with pytest.raises(Misconfigured, match=REFUSAL):
        migrate(engine)
    assert table_names(url, "acme") == []


@pytest.mark.parametrize("schema", ["public", "acme"])
def test_9_14_both_remedies_work(url, schema):
    assert migrate_after(url, "SET search_path = acme", schema=schema) == VERSION
    assert ("tasks" in table_names(url, "acme")) == (schema == "acme")


def test_9_14_the_existing_set_and_the_first_with_its_prefix_are_accepted(url):
    migrate_after(url, "SET search_path = acme, public")
    assert table_names(url, "acme") == []
    migrate_after(url, "SET search_path = acme", table_prefix="mail_")
    assert "mail_tasks" in table_names(url, "acme")


def test_9_14_a_schema_in_the_url_gets_its_own_tables(url):
    """As for each pytest worker. The first migration in a transaction sets the path and restores it."""
    migrate(url, table_prefix="mail_")
    own_url = f"{url}?options=-csearch_path%3Dacme"
    with plain_engine(own_url).begin() as connection:
        migrate(connection)
        migrate(connection, table_prefix="mail_")
    assert {"tasks", "mail_tasks"} <= set(table_names(url, "acme"))
    Queue.open(own_url).close()


def test_9_14_a_migration_that_forgets_the_schema_is_refused(empty_url):
    """Senders that forget it too would then succeed, and no worker would see their tasks."""
    migrate(empty_url, schema="jobs")
    with pytest.raises(Misconfigured, match=r'second set of tables.*schema="jobs".*schema="public"'):
        migrate(empty_url)
    assert table_names(empty_url, "public") == []
    assert migrate(empty_url, schema="public") == migrate(empty_url) == VERSION


def test_9_14_of_two_tenants_that_migrate_at_once_the_second_is_refused(empty_url):
    run_script(empty_url, "CREATE SCHEMA acme")
    with ThreadPoolExecutor() as pool:
        with plain_engine(empty_url).begin() as first:
            migrate(first)
            second = pool.submit(migrate_after, empty_url, "SET search_path = acme")
            wait_for_waiters(empty_url, 1)
        with pytest.raises(Misconfigured, match=REFUSAL):
            second.result(PATIENCE_SECONDS)
