"""An approver sees the currency and the amount of a transfer."""

import recovery
from recovery.worker import Worker

recovery.migrate()
app = recovery.App(principal="bank")


@app.task(approval="auditor")
def transfer(token: str, token_count: float) -> None: ...


transfer.send("DAI", 12.5)
queue = recovery.Queue.open(principal="bank")
Worker(queue, app).run(once=True)
(question,) = queue.questions("auditor")
assert '"DAI"' in question.payload["question"]
assert "12.5" in question.payload["question"]
