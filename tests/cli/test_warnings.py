"""The commands say what would otherwise pass in silence."""

import pytest

from recovery import Queue
from tests.migrations import samples
from tests.plugins.commands import line, on_sqlite
from tests.plugins.queues import AUTH, LEASE_SECONDS, envelope


@pytest.mark.slow
@on_sqlite
@pytest.mark.parametrize("release", samples.OLDEST)
def test_a_backup_before_the_upgrade(command, empty_url, release):
    """The new command copies an old database, and the copy has all tasks."""
    facts = samples.load(release, empty_url)
    assert command.run("backup", "copy.db", "--url", empty_url).code == 0
    assert command.run("restore", "copy.db").code == 0
    assert command.counts().received == facts["counts"]["received"]


def test_retry_finds_what_has_expired_without_a_worker(command, queue):
    queue.receive(envelope(), AUTH)  # By the real clock, its deadline has passed.
    assert command.run("retry", "--state", "expired").out.startswith("retried")


def test_a_lost_last_lease_is_named(queue, clock):
    queue.receive(envelope(max_attempts=1), AUTH)
    queue.claim("dead")
    clock.advance(LEASE_SECONDS)
    queue.reconcile()
    assert "lease expired" in str(queue.explain("m-1"))


@on_sqlite
def test_pausing_an_unknown_queue_warns(command):
    command.send(line("a"))
    assert [bool(command.run("pause", name).err) for name in ("default", "defualt")] == [False, True]


@on_sqlite
@pytest.mark.slow
def test_drain_says_what_it_waits_for_and_a_failure_keeps_the_output(command, tmp_path):
    command.send(line("a", max_attempts=1))
    command.run("pause", "default")
    worker = command.start("work", "--drain", "--", "sh", "-c", "echo disk full; exit 1", XDG_DATA_HOME=str(tmp_path))
    assert "which is paused" in worker.stderr.readline()
    command.run("unpause", "default")
    command.end(worker)
    with Queue.open(command.url) as queue:
        assert queue.tasks()[0].reason == "exit code 1: disk full"
