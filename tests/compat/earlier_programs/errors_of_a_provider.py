"""An SDK's last retry cannot connect, and the task wraps its error, which quotes a key."""

import subprocess
import sys
import types

import recovery
from recovery.worker import Worker

SDK = """
class APIConnectionError(Exception):
    pass

def refund(key):
    try:
        raise TimeoutError from ConnectionRefusedError()
    except TimeoutError as error:
        raise APIConnectionError("https://payments.test/refunds/" + key) from error
"""
KEY = "made-up-key"
sdk = sys.modules["payments"] = types.ModuleType("payments")
sdk.__file__ = "/site-packages/payments.py"
exec(compile(SDK, sdk.__file__, "exec"), vars(sdk))
app = recovery.App(principal="shop")


@app.handler("refund")
def refund(_payload):
    try:
        sdk.refund(KEY)
    except sdk.APIConnectionError as error:
        raise RuntimeError("The refund failed.") from error


@app.handler("support")
def support(_payload, task):
    task.call("refund", {}, max_attempts=1)


recovery.migrate()
queue = recovery.Queue.open(principal="shop")
queue.send("support", {})
Worker(queue, app).run(drain=True)
(call,) = queue.tasks(state="outcome_unknown")
shown = subprocess.check_output([sys.executable, "-m", "recovery", "show", call.task_id], text=True)
assert "The refund failed." in shown
assert KEY not in shown
