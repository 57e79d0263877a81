"""What the runs of an agent cost, and how a budget stops it (section 16)."""

import os
import random
import signal
import time
import urllib.request
from contextlib import suppress

import pytest

from recovery import Queue
from tests.plugins import costly_agent
from tests.plugins.commands import SHORT_LEASE_SECONDS, living, on_sqlite, wait_for
from tests.plugins.ports import free_port

WORK = ("work", "--agent", "claude", "--once")


@pytest.fixture
def bill(command):
    return costly_agent.install(command)


def story(command, name):
    with Queue.open(command.url) as queue:
        return queue.explain(name)


@pytest.mark.release(part="agents")
@on_sqlite
@pytest.mark.parametrize("environment", [{}, {"ONLY_TOTALS": "1"}])
def test_16_2_a_continuation_has_only_its_own_cost_and_gets_what_is_left(command, bill, environment):
    command.run("send", "--as", "me", "--id", "a", "--budget-usd", "1.2", "2 answer")
    command.run(*WORK, "--", "--max-budget-usd", "0.9", **environment)
    command.run("send", "--as", "me", "--id", "b", "--continue", "a", "1 answer")
    command.run(*WORK, "--", "--max-budget-usd", "0.9", **environment)
    assert [request["limit"] for request in bill()] == ["0.9", "0.9", "0.7"]
    second = story(command, "b").task
    assert (second.cost_usd, second.result["cost_usd"], second.budget_usd) == (0.25, 0.25, 1.2)
    assert "$0.75 for the request, of a budget of $1.20" in command.run("show", "b").out
    assert command.run("show", "b", "--chain").out.endswith("Cost: $0.75, of a budget of $1.20\n")


def test_16_5_an_agent_that_stops_at_a_budget_goes_on_only_with_a_larger_one(command, bill):
    command.run("send", "--as", "me", "--id", "a", "--budget-usd", "0.4", "3 answer")
    command.run(*WORK)
    task = story(command, "a").task
    assert (task.state, task.attempts) == ("failed", 1)
    assert task.reason == "budget spent: the request has cost $0.50, and its budget is $0.40"
    assert "--budget-usd" in command.run("retry", "a").err
    assert command.run("retry", "a", "--budget-usd", "10").code == 0
    command.run(*WORK, "--", "--max-budget-usd=0.25")
    retry = story(command, story(command, task.task_id).task.retried_as)
    assert (retry.task.state, retry.cost.usd, len(bill())) == ("failed", 0.75, 3)
    assert retry.task.reason.startswith("claude has stopped at its budget, after $0.25")


def test_16_2_a_run_that_its_worker_stops_has_its_cost(command, bill):
    command.run("send", "--as", "me", "--id", "a", "2 hang")
    worker = command.start("work", "--agent", "claude", "--grace", "0")
    wait_for(lambda: len(bill()) == 2)
    worker.terminate()
    command.end(worker)
    task = story(command, "a").task
    assert (task.state, task.cost_usd, task.unknown_cost_runs) == ("pending", 0.5, 0)


@pytest.mark.release(part="agents")
@on_sqlite
def test_16_3_a_cost_that_is_not_reported_is_unknown(command, bill):
    command.run("send", "--as", "me", "--id", "a", "--budget-usd", "1", "1 answer")
    ran = command.run(*WORK, ONLY_TOTALS="1", NO_COSTS="1", CLAUDE_CONFIG_DIR=str(command.folder))
    assert "has a budget, but this run cannot be counted" in ran.err
    cost = story(command, "a").cost
    assert (cost.usd, cost.unknown_runs) == (None, 1)
    assert str(cost).startswith("unknown for the request, of a budget of $1.00; 1 run has reported no cost")
    assert "which is not counted against the budget" in " ".join(command.run("show", "a").out.split())
    assert "$0.00" not in command.run("show", "a", "--chain").out


@pytest.mark.release(part="agents")
@on_sqlite
@pytest.mark.parametrize("budget", [(), ("--budget-usd", "1")])
def test_16_3_a_budget_refuses_another_turn_after_an_answer_without_a_cost(command, bill, budget):
    without_costs = {"ONLY_TOTALS": "1", "NO_COSTS": "1", "CLAUDE_CONFIG_DIR": str(command.folder)}
    command.run("send", "--as", "me", "--id", "a", "--max-attempts", "1", *budget, "1 answer")
    command.run(*WORK, "--check", "false", **without_costs)
    command.run("retry", "a")
    command.run(*WORK, "--check", "false", **without_costs)
    task = story(command, story(command, "a").task.retried_as).task
    assert ("reports no cost, so a budget of $1.00" in task.reason) == bool(budget)


@pytest.mark.release(part="agents")
@on_sqlite
def test_the_metrics_count_a_run_once_though_the_next_attempt_meets_it(command, bill):
    port = free_port()
    command.run("send", "--as", "me", "--max-attempts", "2", "1 fail")
    worker = command.start("work", "--agent", "claude", "--metrics", port)

    def metrics():
        with suppress(OSError), urllib.request.urlopen(f"http://127.0.0.1:{port}/metrics") as answer:
            return answer.read().decode()
        return ""

    wait_for(lambda: 'recovery_running_seconds_count{queue="default"} 2.0' in metrics())
    assert 'recovery_cost_usd_total{queue="default"} 0.5' in metrics()
    worker.terminate()
    command.end(worker)


@pytest.mark.release(part="soaks")
def test_16_6_two_agents_that_send_each_other_work_stop_within_the_overshoot(command, bill):
    """Ten times a worker is killed with all its processes, while its agent goes on and is taken over."""
    budget_usd = 12.1
    command.run("send", "--as", "me", "--to", "ping", "--id", "a", "--budget-usd", budget_usd, "3 answer")

    def start(name, other):
        options = ("--as", name, "--queue", name, "--then", other, "--max-hops", "1000")
        options += ("--lease-seconds", SHORT_LEASE_SECONDS)
        return command.start("work", "--agent", "claude", *options, "--", marker(name), MODEL_SECONDS="0.1")

    def marker(name):
        return f"--name={command.folder}/{name}"

    others = {"ping": "pong", "pong": "ping"}
    workers = {name: start(name, other) for name, other in others.items()}
    with Queue.open(command.url) as queue:
        for _ in range(10):
            requests = len(bill())
            wait_for(lambda requests=requests: len(bill()) > requests)
            time.sleep(random.uniform(0, 0.2))  # Any moment of a run, or of its end.
            name = queue.tasks(limit=1)[0].queue
            for process_id in set(living(marker(name))) & set(living("recovery\0work\0")):
                with suppress(ProcessLookupError):
                    os.kill(process_id, signal.SIGKILL)
            workers[name].wait()
            workers[name] = start(name, others[name])
        wait_for(lambda: not queue.has_open(list(others)))
        last, cost = queue.tasks(limit=1)[0], queue.explain("a").cost
        assert (last.state, last.reason) == ("failed", cost.spent_reason())
        assert [concern.kind for concern in queue.overview().attention] == ["failed"]
    charged = sum(request["usd"] for request in bill())
    assert budget_usd <= charged < budget_usd + costly_agent.PRICE_USD
    assert (cost.usd, cost.unknown_runs) == (charged, 0)
    for worker in workers.values():
        worker.terminate()
        command.end(worker)
