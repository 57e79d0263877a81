"""The cost that is shown for a real agent's request is what the scripted model has charged, or else unknown."""

import json
import math
import subprocess

from tests.plugins.commands import wait_for
from tools.hosts import model


def counts(trial):
    """A first turn, one that its worker stops, its next attempt, and a turn that would not end but for a budget."""
    host, before = trial.host, model.charged_usd(trial.url)

    def continue_with(task_id, *steps):
        sent = trial.recovery("send", "--as", "me", "--json", "--continue", task_id, f"SCRIPT {json.dumps(steps)}")
        return json.loads(sent)["task_id"]

    budget_usd = 10.5 * model.PRICE_USD
    task_id = trial.send(host.run("true"), {"say": "first"}, budget_usd=budget_usd)
    trial.recovery(*trial.worker("--once"))
    if trial.name == "codex":
        if "reports no cost" not in (trial.task(task_id)["reason"] or "") or model.charged_usd(trial.url) != before:
            return "NO: it has begun a request with a budget"
        task_id = trial.send(host.run("true"), {"say": "first"})
        trial.recovery(*trial.worker("--once"))
    stopped = continue_with(task_id, host.run("test -e stopped || { touch stopped; sleep 30; }"), {"say": "second"})
    command, work = trial.command(*trial.worker("--grace", "0")), trial.folder / "work"
    quiet = subprocess.DEVNULL
    with subprocess.Popen(command, cwd=work, env=trial.environment, stdout=quiet, stderr=quiet) as worker:
        try:
            wait_for((work / "stopped").exists)
        finally:
            worker.terminate()
    trial.recovery(*trial.worker("--once"))
    if takes_limit := trial.name == "claude" and not host.acp_options:
        endless = continue_with(stopped, host.run("true"))
        trial.recovery(*trial.worker("--once"))
    cost, charged = json.loads(trial.recovery("show", task_id, "--json"))["cost"], model.charged_usd(trial.url) - before
    if trial.name == "grok" and not host.acp_options:  # The run that was stopped, after one answer, reports nothing.
        charged -= model.PRICE_USD
        if cost["unknown_runs"] != 1:
            return f"NO: {cost}"
    elif trial.name != "claude":
        return "unknown" if cost["usd"] is None and cost["unknown_runs"] == 3 else f"NO: {cost}"
    if not math.isclose(cost["usd"] or 0, charged):
        return f"NO: {cost['usd']} is shown, and {charged} was charged"
    if takes_limit and (trial.task(endless)["state"], charged < budget_usd + model.PRICE_USD) != ("failed", True):
        return f"NO: {charged} was charged under a budget of {budget_usd}"
    return f"${charged:.2f}, as charged"
