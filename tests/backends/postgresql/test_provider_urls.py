"""A URL from a hosting provider works, or its error names the option (9.10)."""

import traceback

import pytest

from recovery import Misconfigured, Queue, open_engine
from tests.plugins.databases import only_postgresql


@only_postgresql
@pytest.mark.parametrize(
    "options", ["pgbouncer=true&connection_limit=1", "supa=base-pooler.x", "prepare_threshold=0", "ssl=false"]
)
def test_9_10_options_for_other_clients_are_accepted(database_url, options):
    with Queue.open(f"{database_url}?{options}", principal="me") as queue:
        assert queue.send("default", {}).task_id == queue.claim("w").task_id


@pytest.mark.parametrize(
    ("options", "variable", "mode"),
    [
        ("ssl=true", "", "require"),
        ("ssl=True", "verify-full", "verify-full"),
        ("sslmode=no-verify", "", "require"),
        ("ssl=true&sslmode=verify-full", "", "verify-full"),
        ("ssl=true&sslmode=disable", "", "require"),
        ("sslmode=disable", "require", "disable"),
    ],
)
def test_9_10_tls_is_never_weaker_than_the_url_asks(monkeypatch, options, variable, mode):
    monkeypatch.setenv("PGSSLMODE", variable)
    assert open_engine(f"postgresql://me@localhost/shop?{options}").url.query == {"sslmode": mode}


@only_postgresql
@pytest.mark.parametrize(
    ("options", "words"),
    [
        ("schema=public", "'schema'.*--schema public, RECOVERY_SCHEMA=public"),
        ("sslaccept=strict", "'sslaccept'.*sslmode"),
        ("api_key=hunter2", "'api_key'"),
        ("sslmode=hunter2", "'sslmode'.*verify-full"),
        ("connect_timeout=soon", "'connect_timeout'"),
        ("channel_binding=yes", "'channel_binding'"),
        ("keepalives_idle=long", "'keepalives_idle'"),
        ("password=a&hunter2=b", "write & as %26"),
    ],
)
def test_9_10_an_unusable_option_is_named(database_url, options, words):
    with pytest.raises(Misconfigured, match=words) as refusal:
        Queue.open(f"{database_url}?{options}")
    assert "hunter2" not in "".join(traceback.format_exception(refusal.value))


@pytest.mark.parametrize(
    ("url", "advice"),
    [
        ("jdbc:postgresql://db:6432/shop?user=ann&password=hunter2", "postgresql://ann:PASSWORD@db:6432/shop"),
        ("jdbc:postgresql://db/shop?ssl=true", "postgresql://USER@db/shop?sslmode=verify-full"),
        ("jdbc:postgresql://ann:hunter2@db/shop?currentSchema=jobs", "--schema"),
        ("jdbc:postgresql://ann:hunter2@x/y@db/shop", "postgresql://USER@HOST/DATABASE"),
        ("jdbc:postgresql://db:6432/shop?user=ann&password=P@hunter2", "postgresql://ann:PASSWORD@db:6432/shop"),
        ("host=db options='-c search_path=jobs'", "--schema"),
        ("jdbc:sqlite:shop.db", "sqlite:///file.db"),
        ("host=db dbname=shop password='a user=hunter2' sslmode=require", "://USER:PASSWORD@db/shop?sslmode=require"),
        ("dbname = shop host=/run/postgresql user=ann", "postgresql://ann@%2Frun%2Fpostgresql/shop"),
    ],
)
def test_9_10_another_form_of_address_is_answered_with_its_url(url, advice):
    with pytest.raises(Misconfigured) as refusal:
        Queue.open(url)
    assert advice in str(refusal.value)
    assert "hunter2" not in "".join(traceback.format_exception(refusal.value))
