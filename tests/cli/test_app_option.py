"""Every command that opens a queue's tables can use the database of an App (4.32)."""

import json

import pytest

from recovery import Queue
from recovery.cli.app import FUNCTIONS, OWN_TABLES, load_command
from tests.plugins.ports import free_port

INVOICE = json.dumps({"recovery:function": "invoice", "order": 7})
SHOP = """
import recovery

print("Importing the shop")
app = recovery.App(url={url!r}, table_prefix="shop_", principal="shop", attempts_max=50)

@app.task
def invoice(order):
    return order
"""
FORWARDS = """
import recovery

def forward(payload):
    return recovery.Finish("forwarded", [recovery.Message("other", {}, max_attempts=40)])
"""


@pytest.fixture
def run(command, database_url):
    """Runs a command that is not told the URL."""
    (command.folder / "shop.py").write_text(SHOP.format(url=database_url))
    command.environment["RECOVERY_URL"] = ""

    def run(*arguments, **environment):
        output, errors = (process := command.start(*arguments, **environment)).communicate(timeout=120)
        assert process.returncode == 0, errors
        return output

    return run


def test_4_32_each_command_with_a_url_takes_an_app():
    for name in set(FUNCTIONS) - {"up", *OWN_TABLES}:  # `up` passes it on to its workers.
        command = load_command(name)
        for leaf in getattr(command, "commands", {name: command}).values():
            flags = {flag for parameter in leaf.params for flag in parameter.opts}
            assert "--app" in flags or "--url" not in flags, leaf.name


@pytest.mark.slow
def test_4_32_commands_use_the_database_of_the_app(run):
    run("migrate", "--app", "shop:app")
    run("send", "--app", "shop:app", "--as", "ann", "--max-attempts", "40", "--payload", INVOICE)
    assert "recovery work --queue default --app shop:app\n" in run("status", "--app", "shop:app")
    run("work", "--drain", RECOVERY_APP="shop:app")
    assert json.loads(run("list", "--json", RECOVERY_APP="shop:app"))["result"] == 7


@pytest.mark.slow
def test_4_32_a_url_that_is_typed_wins_over_the_variable(run, database_url):
    assert "There are no tasks." in run("status", "--url", database_url, RECOVERY_APP="missing:app")


@pytest.mark.slow
def test_4_32_a_plain_handler_serves_the_database_of_the_variable(run):
    run("migrate", "--app", "shop:app")
    run("send", "--app", "shop:app", "--as", "ann", "--payload", "{}")
    run("work", "--handler", "json:dumps", "--drain", RECOVERY_APP="shop:app")
    assert json.loads(run("list", "--json", "--app", "shop:app"))["state"] == "done"


@pytest.mark.slow
def test_4_32_up_does_not_guess_the_database_of_an_app_that_it_cannot_import(command):
    process = command.start("up", "--app", "missing:app", RECOVERY_URL="")
    _, errors = process.communicate(timeout=120)
    assert process.returncode == 2
    assert "missing" in errors


@pytest.mark.slow
def test_4_32_a_command_warns_if_the_variable_overrides_the_database_of_the_app(run, command):
    process = command.start("migrate", "--app", "shop:app", RECOVERY_URL=f"sqlite:///{command.folder}/other.db")
    _, errors = process.communicate(timeout=120)
    assert "The App sends its tasks to" in errors


@pytest.mark.slow
def test_4_32_a_plain_handler_of_up_has_the_limits_of_the_app(run, command):
    (command.folder / "plain.py").write_text(FORWARDS)
    run("migrate", "--app", "shop:app")
    run("send", "--app", "shop:app", "--as", "ann", "--id", "first", "--max-attempts", "1", "--payload", "{}")
    options = ("--port", free_port(), "--as", "bob", "--handler", "plain:forward")
    team = command.start("up", *options, RECOVERY_APP="shop:app")
    assert run("wait", "first", "--app", "shop:app").strip() == "forwarded"
    team.terminate()
    command.end(team)


@pytest.mark.slow
def test_4_32_a_broken_app_in_the_variable_names_the_way_out(command):
    _, errors = command.start("status", RECOVERY_APP="missing:app").communicate(timeout=120)
    assert "To continue without it, pass --url." in " ".join(errors.split())


@pytest.mark.slow
def test_4_32_a_command_has_the_apps_limits_even_without_a_flag_for_them(run, command):
    shop = command.folder / "shop.py"
    shop.write_text(shop.read_text().replace("attempts_max=50", "json_bytes_max=2_000"))
    run("migrate", "--app", "shop:app")
    assert "2000" in command.end(command.start("send", "--app", "shop:app", "--as", "me", "x" * 3_000)).err


@pytest.mark.slow
def test_11_27_doctor_checks_the_database_of_an_app(run, command, database_url):
    """A warning about the queue is shown, but only an error stops a deploy that depends on the exit code."""
    run("migrate", "--app", "shop:app")
    run("send", "--app", "shop:app", "--as", "me", "--payload", INVOICE)
    run("pause", "default", "--app", "shop:app")
    assert "paused" in run("doctor", "--app", "shop:app")

    with Queue.open(database_url, table_prefix="shop_") as queue, queue.engine.begin() as connection:
        index = min(queue.settings.tables.tasks.indexes, key=lambda index: index.name)
        index.drop(connection)
    ran = command.end(command.start("doctor", "--app", "shop:app"))
    assert ran.code == 2
    assert f"The index {index.name} is missing" in ran.out
    assert "Open tasks with steps: 0." in ran.err
