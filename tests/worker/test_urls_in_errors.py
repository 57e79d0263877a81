"""The URLs in stored errors keep their secrets (clauses 8.20 and 8.21)."""

from functools import partial

import pytest

from recovery import Permanent, Postponed, Retry
from recovery.handlers import Failed
from recovery.testing import run_claimable
from tests.plugins.databases import only_sqlite


@pytest.fixture
def explain_after(open_queue):
    """A function that runs a task which raises an error from a cause, and returns the task's explanation."""
    queue = open_queue(principal="shop")

    def explain(error, cause=None):
        def handler(_):
            raise error from cause

        task_id = queue.send("default", {}).task_id
        run_claimable(queue, handler)
        return queue.explain(task_id)

    return explain


@pytest.mark.slow
@only_sqlite
@pytest.mark.parametrize(
    ("message", "own", "wrapped"),
    [
        ("for 'https://a.test/v1?q=7&api_key=S'.", "for 'https://a.test/v1?q=7&api_key=***'.", "for 'https://a.test'."),
        ("http://a.test?key=S&sort_key=7&sig=S", "http://a.test?key=***&sort_key=7&sig=***", "http://a.test"),
        (
            "redis://:S@a.test:6379/0 is down",
            "redis://:***@a.test:6379/0 is down",
            "redis://:***@a.test:6379/0 is down",
        ),
        ('amqp://me@b.test:S/"S@S@a.test/v', "amqp://me@b.test:***@a.test/v", "amqp://me@b.test:***@a.test/v"),
        ("jdbc:db://a.test;password=S", "jdbc:db://a.test;password=***", "jdbc:db://a.test;password=***"),
        ("http://[::1]:80/me@b.test", "http://[::1]:80/me@b.test", "http://[::1]:80"),
        ("http://a.test:80/me@b.test", "http://a.test:80/me@b.test", "http://a.test:80"),
        ("(https://a.test/?to=/b?token=S&n=1)", "(https://a.test/?to=/b?token=***&n=1)", "(https://a.test)"),
        ("with url: /bot7?key=S (Caused", "with url: /bot7?key=*** (Caused", "with url: *** (Caused"),
        ("Invalid URL '/bot7?q=a b'.", "Invalid URL '/bot7?q=a b'.", "Invalid URL ***."),
        ('control characters. "/bot7 b"', 'control characters. "/bot7 b"', "control characters. ***"),
        ["no '/data/hourly' in row id=7;key=color"] * 3,
        ["no s3://reports/2026/7.csv"] * 3,
        ['{"url":"https://a.test","user":"me@b.test"}'] * 3,
    ],
)
def test_8_21_own_text_loses_a_urls_secrets_and_an_exception_its_path_too(explain_after, message, own, wrapped):
    quoting = explain_after(Permanent(f"Bad row: {message}"), ValueError("Bad row"))
    assert quoting.task.reason.partition(" (at ")[0] == f"Permanent: Bad row: {own}"
    story = explain_after(Permanent(message), OSError(message))
    assert story.task.reason.partition(" (at ")[0] == f"Permanent: {wrapped}"
    assert story.wrapped_errors[0].text == f"OSError: {wrapped}"
    assert explain_after(OSError(message)).task.last_error.partition(" (at ")[0] == f"OSError: {wrapped}"
    assert explain_after(Permanent(OSError(message))).task.reason.partition(" (at ")[0] == f"Permanent: {wrapped}"


@pytest.mark.parametrize(
    ("make", "keeps_path"),
    [
        *((make, True) for make in (Failed, Postponed, partial(Retry, 9))),
        *((make, False) for make in (ValueError, lambda text: ExceptionGroup("", [OSError(text)]))),
    ],
)
def test_8_21_no_kind_of_error_stores_or_logs_them(explain_after, caplog, make, keeps_path):
    story = explain_after(make("https://a.test/own?token=hunter2"), OSError("https://a.test/hunter2"))
    assert ("/own?token=***" in str(story)) == keeps_path
    assert "hunter2" not in f"{story} {[error.text for error in story.wrapped_errors]} {caplog.text}"
