"""An application's own Alembic beside the tables of recovery."""

import sqlalchemy as sa
from alembic.autogenerate import compare_metadata
from alembic.migration import MigrationContext

from recovery import alembic_filter, migrate


def test_autogenerate_sees_only_the_applications_tables(engine, database_url):
    def dropped(include_name):
        with engine.connect() as connection:
            context = MigrationContext.configure(connection, opts={"include_name": include_name})
            return sorted((change, table.name) for change, table in compare_metadata(context, sa.MetaData()))

    with engine.begin() as connection:
        connection.exec_driver_sql("CREATE TABLE orders (number INTEGER)")
        connection.exec_driver_sql("CREATE TABLE users (number INTEGER)")
    assert dropped(alembic_filter()) == [("remove_table", "orders"), ("remove_table", "users")]
    migrate(database_url, table_prefix="second_")
    assert dropped(alembic_filter("", "second_", include_name=lambda name, *_: name != "orders")) == [
        ("remove_table", "users")
    ]
