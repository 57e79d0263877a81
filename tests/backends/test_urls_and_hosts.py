"""Mounts, URLs, failovers and triggers as they are on real machines."""

from contextlib import ExitStack
from urllib.parse import quote

import pytest
import sqlalchemy as sa

from recovery import App, Misconfigured, Queue, ReadOnly, StatementFailed, migrate, open_engine
from recovery.storage.backends.sqlite import mounts as sqlite_mounts
from tests.plugins.databases import only_postgresql, only_sqlite
from tests.plugins.queues import AUTH, envelope
from tests.privacy.leaks import Secrets, shown

SHOP = """
import recovery
app = recovery.App(url={url!r})
homeless = recovery.App()
for each in (app, homeless):
    each.task(lambda: None, name="export")
"""


@only_sqlite
@pytest.mark.parametrize(
    ("mount", "verdict"),
    [
        ("ext4 /dev/sdb rw", "fine"),
        ("fuse.fuse-overlayfs overlay rw", "fine"),
        ("9p none rw,trans=fd,rfdno=4,wfdno=4,aname=/,dcache=1000,directfs", "fine"),
        ("9p C: rw,aname=drvfs,cache=mmap,trans=fd,rfd=4,wfd=4", "refused"),
        ("nfs4 host:/ rw", "refused"),
        *((f"{system} host rw", "doubted") for system in ("virtiofs", "fakeowner", "vboxsf", "fuse.rclone", "fuse")),
    ],
)
def test_9_7_file_systems(database_url, tmp_path, monkeypatch, caplog, mount, verdict):
    """The longest mount point above the file decides."""
    folder = str(tmp_path).replace("_", "\\137")
    mounts = [("/", "ext4 /dev/sda rw"), (folder, mount), (f"{folder}/migrated", "nfs host:/ rw")]
    (tmp_path / "mounts").write_text("".join(f"2 1 0:2 / {point} rw - {kind}\n" for point, kind in mounts))
    monkeypatch.setattr(sqlite_mounts, "MOUNTINFO", tmp_path / "mounts")
    if verdict == "refused":
        with pytest.raises(Misconfigured, match="network file system"):
            Queue.open(database_url)
        return
    with Queue.open(database_url), Queue.open(database_url) as queue:
        findings = [finding for finding in queue.doctor() if "named volume" in finding.command]
    assert len(findings) == caplog.text.count("named volume") == (verdict == "doubted")


@only_sqlite
def test_9_3_macos_is_told_to_flush_the_drive(engine):
    with engine.connect() as connection:
        for pragma in ("fullfsync", "checkpoint_fullfsync"):
            assert connection.exec_driver_sql(f"PRAGMA {pragma}").scalar() == 1


@pytest.mark.parametrize("form", ["{}\r", " {} \r\n"])
def test_9_10_white_space_around_a_url(command, queue, form):
    assert command.run("migrate", RECOVERY_URL=form.format(command.url)).code == 0
    assert command.run("send", "--as", "me", "hello", "--url", form.format(command.url)).code == 0
    assert queue.counts().received == 1


@only_sqlite
@pytest.mark.parametrize(
    "words",
    [
        ["migrate"],
        ["status"],
        ["mcp"],
        ["up"],
        ["work", "--handler", "json:dumps", "--drain"],
        ["migrate", "--app", "nowhere:homeless"],
        ["work", "--app", "nowhere:homeless", "--drain"],
    ],
    ids=" ".join,
)
@pytest.mark.slow
def test_9_10_an_empty_variable_never_leads_to_the_default_file(command, tmp_path, words):
    (command.folder / "nowhere.py").write_text(SHOP.format(url=command.url))
    ran = command.run(*words, RECOVERY_URL="\r", XDG_DATA_HOME=str(tmp_path / "data"))
    assert (ran.code, "RECOVERY_URL is empty" in ran.err, (tmp_path / "data").exists()) == (2, True, False)


@only_sqlite
@pytest.mark.slow
@pytest.mark.parametrize("words", [["status"], ["work", "--drain"]], ids=" ".join)
def test_9_10_an_empty_variable_is_harmless_beside_an_app_with_a_database(command, words):
    (command.folder / "shop.py").write_text(SHOP.format(url=command.url))
    assert command.end(command.start(*words, "--app", "shop:app", RECOVERY_URL="")).code == 0


@pytest.mark.parametrize("call", [Queue.open, migrate, lambda url: App(url=url)], ids=["open", "migrate", "App"])
@pytest.mark.parametrize("has_variable", [False, True])
def test_9_10_an_empty_url_never_leads_to_another_database(monkeypatch, tmp_path, call, has_variable):
    monkeypatch.delenv("RECOVERY_URL", raising=False)
    if has_variable:
        monkeypatch.setenv("RECOVERY_URL", f"sqlite:///{tmp_path}/production.db")
    with pytest.raises(Misconfigured, match="The URL is empty"):
        call(" ")


@pytest.mark.slow
@only_sqlite
@pytest.mark.parametrize("words", [["status"], ["purge"], ["mcp"], ["up"], ["up", "team.toml"]], ids=" ".join)
def test_9_10_an_empty_option_does_not_mean_the_variable(command, words):
    (command.folder / "team.toml").write_text('[one]\nhandler = "json:dumps"')
    ran = command.run(*words, "--url", "")
    assert (ran.code, "The URL is empty" in ran.err) == (2, True)


@pytest.mark.parametrize(
    "rest",
    ["u:p%40@a:1,b:2/d", "a,b/d?port=7", "[::1]:1,b/d", "u@%2Frun%2Fpg:5/d", "/d?host=/run/pg", "a:/d", "u@a,b:2"],
)
def test_9_10_a_url_means_what_it_means_to_libpq(rest):
    """Nothing is connected."""
    from psycopg.conninfo import conninfo_to_dict

    engine = open_engine(f"postgres://{rest}")
    ours, libpq = engine.dialect.create_connect_args(engine.url)[1], conninfo_to_dict(f"postgres://{rest}")
    assert {name: str(ours[name]).replace("7,7", "7") for name in libpq} == libpq


@pytest.mark.parametrize("url", ["'sqlite:///x'", "sqlite:///x\ny", "postgres://u:a@b@h/d", "postgres:///d?port=1,x"])
def test_9_10_a_url_that_cannot_be_read(url):
    with pytest.raises(Misconfigured, match="URL"):
        open_engine(url)


@pytest.mark.parametrize("password", ["to@p/secret", "to@p/sec/ret", "to@p?secret", "to@p:5/secret"])
def test_9_10_an_unencoded_password_is_never_shown(password):
    with pytest.raises(Misconfigured, match="%40") as raised:
        open_engine(f"postgresql://me:{password}@localhost/shop")
    assert "sec" not in str(raised.value)


def test_9_10_a_sqlite_url_with_two_slashes():
    with pytest.raises(Misconfigured, match="three slashes"):
        open_engine("sqlite://shop.db")


@only_postgresql
def test_9_10_the_second_of_two_hosts(command, tmp_path):
    """The first is a folder without a socket."""
    url = "postgres://" + command.url.partition("://")[2].replace("@", f"@{quote(str(tmp_path), safe='')}:1,")
    assert [command.run(verb, "--url", url).code for verb in ("migrate", "status")] == [0, 0]


@only_postgresql
@pytest.mark.parametrize("is_own_transaction", [False, True])
def test_10_1_connections_to_a_former_primary_are_dropped(own_queue, engine, is_own_transaction):
    """All connections of the pool can only read, and a new one can write."""
    with ExitStack() as stack:
        for _ in range(5):
            stack.enter_context(engine.begin()).exec_driver_sql("SET default_transaction_read_only = on")
    if not is_own_transaction:
        assert not own_queue.receive(envelope("first"), AUTH).duplicate
    else:
        with pytest.raises(ReadOnly), engine.begin() as connection:
            own_queue.on(connection).receive(envelope(), AUTH)
    for number in range(5):
        with engine.begin() as connection:
            assert not own_queue.on(connection).receive(envelope(f"m-{number}"), AUTH).duplicate


@only_postgresql
@pytest.mark.parametrize("when", ["", "INITIALLY DEFERRED"])
def test_8_6_the_error_of_a_trigger_does_not_show_the_payload(own_queue, engine, when):
    secrets = Secrets()
    function = "CREATE OR REPLACE FUNCTION refuse() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN {}; END $$"
    with engine.begin() as connection:
        connection.exec_driver_sql(function.format("RETURN NULL"))
        connection.exec_driver_sql(
            f"CREATE CONSTRAINT TRIGGER refuse AFTER INSERT ON inbox {when} FOR EACH ROW EXECUTE FUNCTION refuse()"
        )
    for body in ("RAISE 'no: %', NEW", "RAISE check_violation USING MESSAGE = NEW.payload", "PERFORM NEW.payload::int"):
        with engine.begin() as connection:
            connection.execute(sa.text(function.format(body)))
        with pytest.raises(StatementFailed) as refused:
            own_queue.receive(envelope(payload={"text": secrets.payload}), AUTH)
        assert not secrets.found_in(shown(refused.value))
        assert "SQLSTATE" in str(refused.value.__cause__)
