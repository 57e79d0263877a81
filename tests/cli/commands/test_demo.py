import secrets

import pytest
import sqlalchemy as sa

from recovery import open_engine
from tests.plugins.commands import on_sqlite
from tests.plugins.databases import only_postgresql


@pytest.mark.slow
def test_the_demo(command, empty_url):
    """Each step happens, in tables that are gone afterwards."""
    ran = command.run("demo", "--url", empty_url)
    assert (ran.code, ran.err) == (0, "")
    steps = [text for text in ran.out.splitlines() if text[:1].isdigit()]
    assert [text.split(".")[0] for text in steps] == list("12345678")
    assert steps[-1] == "8. In the end there is one result, 5, and the receiver has it once."
    engine = open_engine(empty_url)
    assert sa.inspect(engine).get_table_names() == []
    engine.dispose()


@pytest.mark.slow
@on_sqlite
def test_the_demo_without_a_database(command, tmp_path):
    """It uses a temporary file, which is removed."""
    temporary = tmp_path / "temporary"
    temporary.mkdir()
    assert command.run("demo", "--receiver-url", command.url, TMPDIR=str(temporary)).code == 0
    assert list(temporary.iterdir()) == []


@pytest.mark.slow
@only_postgresql
def test_the_demo_as_a_role_that_may_not_create_tables(command, engine):
    """It runs in prepared tables, again and again."""
    role = f"guest_{secrets.token_hex(4)}"
    url = sa.make_url(command.url).set(username=role, password=role).render_as_string(hide_password=False)
    with engine.begin() as connection:
        connection.exec_driver_sql(f"CREATE ROLE {role} LOGIN PASSWORD '{role}'")
        connection.exec_driver_sql("REVOKE CREATE ON SCHEMA public FROM PUBLIC")
    try:
        assert "--prepare" in command.run("demo", "--url", url).err
        assert command.run("demo", "--prepare", "--url", command.url).code == 0
        with engine.begin() as connection:
            for rights in ("SELECT, INSERT, UPDATE, DELETE ON ALL TABLES", "USAGE ON ALL SEQUENCES"):
                connection.exec_driver_sql(f"GRANT {rights} IN SCHEMA public TO {role}")
        for option in ("--url", "--url", "--receiver-url"):
            ran = command.run("demo", option, url)
            assert (ran.code, ran.err) == (0, "")
    finally:
        with engine.begin() as connection:
            connection.exec_driver_sql(f"DROP OWNED BY {role}; DROP ROLE {role}")
