"""The queue keeps its owner and its stored functions through upgrades and restores (9.1, 9.17)."""

import pytest
import sqlalchemy as sa

from recovery import Misconfigured, Queue, alembic_upgrade, migrate
from recovery.storage.migrate import downgrade, migration_sql
from recovery.storage.upgrades.releases import FIRST_RELEASE
from tests.migrations.engines import in_revision, plain_engine, table_names
from tests.migrations.samples import load, run_script
from tests.plugins.databases import only_postgresql

pytestmark = pytest.mark.slow
OWNERS = """SELECT CAST(CAST(relowner AS regrole) AS text) FROM pg_class WHERE relnamespace = 'public'::regnamespace
UNION SELECT CAST(CAST(proowner AS regrole) AS text) FROM pg_proc WHERE pronamespace = 'public'::regnamespace"""


@pytest.fixture
def login(empty_url):
    """Create a role that may create tables, and return its URL."""
    roles = []

    def login(name, options=""):
        roles.append(role := f"{sa.make_url(empty_url).database}_{name}")
        run_script(empty_url, f"CREATE ROLE {role} LOGIN PASSWORD 'x' {options}; GRANT ALL ON SCHEMA public TO {role}")
        return sa.make_url(empty_url).set(username=role, password="x").render_as_string(hide_password=False)

    yield login
    for role in roles:
        run_script(empty_url, f"DROP OWNED BY {role} CASCADE; DROP ROLE {role}")


def role_of(url):
    return sa.make_url(url).username


def values(url, query):
    with plain_engine(url).connect() as connection:
        return connection.exec_driver_sql(query).scalars().all()


def findings(url, **settings):
    with Queue.open(url, **settings) as queue:
        return queue.doctor()


def create_old_tables(url):
    with in_revision(url):
        alembic_upgrade("0028")


@only_postgresql
@pytest.mark.parametrize("way", ["url", "engine", "printed SQL"])
def test_9_1_an_administrators_upgrade_keeps_the_owner_and_its_default_privileges(empty_url, login, way):
    owner = login("owner")
    application = login("application")
    for kind in ("TABLES", "SEQUENCES"):
        run_script(owner, f"ALTER DEFAULT PRIVILEGES GRANT ALL ON {kind} TO {role_of(application)}")
    create_old_tables(owner)
    if way == "printed SQL":
        run_script(empty_url, migration_sql(empty_url, from_revision="0028"))
    else:
        migrate(empty_url if way == "url" else plain_engine(empty_url))
    assert values(owner, OWNERS) == [role_of(owner)]
    with Queue.open(application, principal="shop") as queue:
        queue.send("default", {"text": "x" * 300_000}, reply_to=None)
        queue.finish(queue.claim("worker"), None)
        assert queue.doctor() == []


@only_postgresql
def test_9_1_the_tables_that_replace_the_first_releases_keep_the_owner(empty_url, login):
    owner = login("owner")
    load(FIRST_RELEASE, owner)
    migrate(empty_url)
    assert values(owner, OWNERS) == [role_of(owner)]


@only_postgresql
def test_9_1_an_upgrade_that_cannot_hand_its_tables_over_changes_nothing(empty_url, login):
    owner = login("owner")
    create_old_tables(owner)
    administrator = login("administrator", f"IN ROLE {role_of(owner)}")
    run_script(empty_url, f"REVOKE CREATE ON SCHEMA public FROM PUBLIC, {role_of(owner)}")
    with pytest.raises(Misconfigured, match="CREATE on the schema"):
        migrate(administrator)
    assert values(owner, "SELECT version_num FROM recovery_version") == ["0028"]


@only_postgresql
def test_9_1_doctor_says_how_to_give_a_table_back_to_the_owner(empty_url, login):
    owner = login("owner")
    application = login("application")
    run_script(owner, f"ALTER DEFAULT PRIVILEGES GRANT ALL ON TABLES TO {role_of(application)}")
    migrate(owner)
    run_script(owner, f"REVOKE ALL ON task_excerpts FROM {role_of(application)}")
    for name in ("TABLE task_excerpts", "FUNCTION recovery_send_0032"):
        run_script(empty_url, f"ALTER {name} OWNER TO CURRENT_USER")
    (finding,) = findings(owner)
    assert (finding.severity, "task_excerpts" in finding.sentence) == ("error", True)
    run_script(empty_url, finding.command)
    assert (findings(application), values(owner, OWNERS)) == ([], [role_of(owner)])


@only_postgresql
@pytest.mark.parametrize("place", [{}, {"schema": "jobs", "table_prefix": "shop_"}], ids=["default", "own schema"])
def test_9_17_migrate_recreates_a_missing_function(empty_url, place):
    migrate(empty_url, **place)
    run_script(empty_url, f"DROP FUNCTION {'jobs.shop_' * bool(place)}recovery_finish_0032")
    (finding,) = findings(empty_url, **place)
    assert finding.command.startswith("recovery migrate")
    migrate(empty_url, **place)
    assert findings(empty_url, **place) == []


@only_postgresql
def test_9_17_migrate_goes_on_without_the_functions_that_its_role_may_not_create(empty_url, login):
    owner = login("owner")
    migrate(owner)
    run_script(empty_url, "DROP FUNCTION recovery_finish_0032")
    run_script(empty_url, f"REVOKE CREATE ON SCHEMA public FROM PUBLIC, {role_of(owner)}")
    reports = []
    migrate(owner, report=reports.append)
    assert ["may not create" in report for report in reports] == [True]
    migrate(empty_url)
    assert (findings(owner), values(owner, OWNERS)) == ([], [role_of(owner)])


@only_postgresql
def test_9_17_doctor_says_how_to_allow_the_functions(empty_url):
    migrate(empty_url)
    run_script(empty_url, "REVOKE EXECUTE ON ALL FUNCTIONS IN SCHEMA public FROM PUBLIC")
    (finding,) = findings(empty_url)
    run_script(empty_url, finding.command)
    assert findings(empty_url) == []


@pytest.mark.parametrize("prefix", ["", "shop_"])
def test_9_1_a_table_that_a_newer_release_has_left_behind_is_named(empty_url, prefix):
    migrate(empty_url, table_prefix=prefix)
    run_script(empty_url, f"CREATE TABLE kept AS SELECT * FROM {prefix}task_excerpts")
    downgrade(empty_url, "0028", table_prefix=prefix)
    run_script(empty_url, f"ALTER TABLE kept RENAME TO {prefix}task_excerpts")
    with pytest.raises(Misconfigured, match=f"has left .*{prefix}task_excerpts behind") as refusal:
        migrate(empty_url, table_prefix=prefix)
    run_script(empty_url, str(refusal.value).partition("migrate again: ")[2])
    migrate(empty_url, table_prefix=prefix)
    assert f"{prefix}task_excerpts" in table_names(empty_url)


def test_9_1_nobody_is_told_to_drop_a_table_of_the_application(empty_url):
    create_old_tables(empty_url)
    run_script(empty_url, "CREATE TABLE task_excerpts (id integer)")
    with pytest.raises(Misconfigured, match=r"needs: task_excerpts\. Choose a table_prefix"):
        migrate(empty_url)
