"""What the manual advises for a managed PostgreSQL whose passwords expire. `test_pgbouncer` covers poolers."""

import secrets

import pytest
import sqlalchemy as sa
from psycopg import sql

from recovery import Queue, Unavailable, migrate, open_engine

pytestmark = pytest.mark.slow


class Role:
    """An ordinary role that owns a database. `url` has no password."""

    def __init__(self, server):
        self._server, self.name = server, f"shop_{secrets.token_hex(4)}"
        self._run("CREATE ROLE {name} LOGIN")
        self._run("CREATE DATABASE {name} OWNER {name}")
        self.url = sa.make_url(server.url(self.name))._replace(username=self.name, password=None)
        self.expire_password()

    def _run(self, statement, **values):
        self._server.administer(sql.SQL(statement).format(name=sql.Identifier(self.name), **values))

    def expire_password(self):
        """Set a new password, and end the connections that were made with the old one."""
        self.password = secrets.token_hex(8)
        self._run("ALTER ROLE {name} PASSWORD {password}", password=self.password)
        self._run("SELECT pg_terminate_backend(pid, 5000) FROM pg_stat_activity WHERE usename = {it}", it=self.name)


@pytest.fixture
def role(private_postgres):
    return Role(private_postgres)


def test_a_worker_goes_on_with_a_new_password_file(role, command, tmp_path):
    file = tmp_path / "pgpass"
    url = role.url.update_query_dict({"passfile": str(file)}).render_as_string()

    def write_password():
        (new := tmp_path / "new").touch(0o600)
        new.write_text(f"*:*:*:*:{role.password}\n")
        new.replace(file)

    write_password()
    migrate(url)
    worker = command.start("work", "--url", url, "--handler", "json:dumps")
    with Queue.open(url, principal="shop") as queue:
        for _ in range(2):
            assert queue.wait(queue.send("default", {}).task_id, 60).state == "done"
            role.expire_password()
            write_password()
    assert worker.poll() is None


def test_a_listener_gives_each_connection_the_current_password(role):
    engine, token = open_engine(role.url), [role.password]

    @sa.event.listens_for(engine, "do_connect")
    def set_password(_dialect, _record, _arguments, options):
        options["password"] = token[0]

    migrate(engine)
    queue = Queue(engine, principal="shop")
    role.expire_password()
    with pytest.raises(Unavailable, match="password authentication failed"):
        queue.send("default", {})
    token[0] = role.password
    assert not queue.send("default", {}).duplicate
    engine.dispose()
