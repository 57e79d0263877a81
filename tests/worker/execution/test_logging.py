"""The current claim, and the records that a worker logs (clause 4.29)."""

import json
import logging
from contextlib import contextmanager

import pytest

import recovery
from recovery import Queue, TaskLogFilter, current_claim
from recovery.testing import run_claimable
from tests.plugins.commands import on_sqlite
from tests.plugins.databases import only_sqlite

SHOP = """
import logging.config, os, recovery

if os.environ.get("CONFIGURES"):
    logging.config.dictConfig(
        {"version": 1, "handlers": {"console": {"class": "logging.StreamHandler"}},
         "root": {"level": "INFO", "handlers": ["console"]}}
    )
if os.environ.get("SILENCES"):
    logging.getLogger().addHandler(logging.NullHandler())
app = recovery.App()

@app.task(max_attempts=1)
def ship(secret: str):
    logging.getLogger("shop").info("Shipping", extra={"parcel": 7})
    raise KeyError(secret)

@app.task
def pay():
    raise recovery.Postponed("The bank is away.")
"""


@only_sqlite
def test_4_29_the_claim_is_known_in_helpers_and_contexts(open_queue, way):
    queue, claims = open_queue(principal="shop"), []

    @way.app.around
    @contextmanager
    def around():
        claims.append(current_claim())
        yield

    work = way.task(name="work", claim=True)(lambda claim: claims.extend([claim, current_claim()]))
    way.app.on_stop(lambda: claims.append(current_claim()))
    task_id = queue.send(work.message()).task_id
    run_claimable(queue, way.app)
    assert [claim and claim.task_id for claim in claims] == [task_id, task_id, task_id, None]


def test_4_29_records_name_their_task(open_queue, way, caplog):
    queue = open_queue(principal="shop")
    caplog.set_level(logging.INFO)
    caplog.handler.addFilter(task_filter := TaskLogFilter())

    @way.task(backoff=0, claim=True)
    def ship(claim):
        logging.getLogger("shop").info("Shipping")
        if claim.attempt == 1:
            raise recovery.Retry(0)

    task_id = queue.send(ship.message()).task_id
    run_claimable(queue, way.app)
    logging.getLogger("shop").info("Outside")
    caplog.handler.removeFilter(task_filter)
    *records, outside = caplog.records
    assert {(record.task_id, record.function, record.queue) for record in records} == {(task_id, "ship", "default")}
    assert [(record.name, record.levelname, record.attempt, getattr(record, "state", None)) for record in records] == [
        ("shop", "INFO", 1, None),
        ("recovery.tasks", "WARNING", 1, "pending"),
        ("shop", "INFO", 2, None),
        ("recovery.tasks", "INFO", 2, "done"),
    ]
    assert outside.task_id is None


@pytest.fixture
def queue(command):
    (command.folder / "shop.py").write_text(SHOP)
    with Queue.open(command.url, principal="me") as queue:
        yield queue


@pytest.mark.slow
@on_sqlite
@pytest.mark.parametrize("configures", ["", "1"])
def test_4_29_all_that_the_worker_writes_is_json(command, queue, configures):
    task_id = queue.send("default", {"recovery:function": "ship", "secret": "hunter2"}).task_id
    ran = command.run("work", "--app", "shop:app", "--drain", "--log-format", "json", CONFIGURES=configures)
    own, trace, ending = map(json.loads, ran.err.splitlines())
    assert (own["message"], own["parcel"], own["task_id"], own["function"]) == ("Shipping", 7, task_id, "ship")
    assert "in ship" in trace["traceback"]
    assert (ending["level"], ending["task_id"], ending["state"], ending["attempt"]) == ("WARNING", task_id, "failed", 1)
    assert ran.out == ""
    assert "hunter2" not in ran.err


@pytest.mark.slow
@on_sqlite
def test_4_29_dict_config_silences_no_warning(command, queue):
    queue.send("default", {"recovery:function": "pay"})
    ran = command.run("work", "--app", "shop:app", "--once", CONFIGURES="1")
    assert "This worker pauses the function" in ran.err
    assert "of pay is pending after attempt 1" in ran.err


@pytest.mark.slow
@on_sqlite
def test_4_29_a_null_handler_hides_no_warning(command, queue):
    queue.send("default", {"recovery:function": "pay"})
    assert command.run("work", "--app", "shop:app", "--once", SILENCES="1").err.count("This worker pauses") == 1


@on_sqlite
def test_a_wrong_log_format_is_refused(command):
    ran = command.run("work", "--app", "shop:app", "--log-format", "xml")
    assert ran.code == 2
    assert "text or json" in ran.err


@on_sqlite
@pytest.mark.parametrize("words", [("work", "--drain"), ("doctor",)])
def test_an_import_error_is_shown_whole_on_request(command, words):
    (command.folder / "broken_shop.py").write_text("import os\nos.environ['SHOP_' + 'HOST']")
    brief = command.run(*words, "--app", "broken_shop:app")
    assert "RECOVERY_TRACEBACK=1" in brief.err + brief.out
    assert "SHOP_HOST" not in brief.err + brief.out
    assert "KeyError: 'SHOP_HOST'" in command.run(*words, "--app", "broken_shop:app", RECOVERY_TRACEBACK="1").err


@on_sqlite
@pytest.mark.parametrize("off", ["0", "false", " False ", "no", "off", ""])
def test_a_variable_that_is_off_shows_no_traceback(command, off):
    (command.folder / "broken_shop.py").write_text("import os\nos.environ['SHOP_' + 'HOST']")
    ran = command.run("doctor", "--app", "broken_shop:app", RECOVERY_TRACEBACK=off)
    assert "SHOP_HOST" not in ran.err + ran.out
