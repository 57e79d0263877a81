"""Send and claim the tasks of tenants whose names are single letters."""

from recovery import Message
from recovery.repositories.sql.readiness import ReadinessSql
from recovery.repositories.sql.unit import Unit


def send(queue, tenants, to="default", **options):
    """Send a task for each letter. A hyphen stands for no tenant."""
    messages = [Message(to, {}, tenant=tenant.strip("-"), **options) for tenant in tenants]
    return [ack.task_id for ack in queue.send_all(messages)]


def letters(claims):
    return "".join(claim.tenant or "-" for claim in claims)


def claim_all(queue, *queues):
    return queue.claim_batch("w", 100, queues or ["default"])


def run_one_by_one(queue):
    claims = []
    while (claim := queue.claim("w")) is not None:
        queue.finish(claim, None)
        claims.append(claim)
    return letters(claims)


def is_ready(queue):
    def read(connection):
        return ReadinessSql(Unit(connection, queue.settings)).of_queues(["default"])["default"]

    return queue.runtime.transactions.read(read).ready_seconds is not None


def pause_tenants(queue, tenants, until=None):
    """Store many pauses at once, in a queue that has a `per_tenant` limit."""
    rows = [{"queue": "default", "tenant": tenant, "ends_at": until} for tenant in tenants]
    with queue.engine.begin() as connection:
        connection.execute(queue.settings.tables.tenant_pauses.insert(), rows)
