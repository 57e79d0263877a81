# relay.py
import json
import os
import time
import uuid

import sqlalchemy as sa
from sqlalchemy.orm import DeclarativeBase, Mapped, mapped_column, sessionmaker, validates

import recovery
from recovery.integrations.outgoing_webhooks import check_webhook_url, new_secret, post_webhook

engine = recovery.open_engine(os.environ.get("RELAY_DATABASE", "sqlite:///relay.db"), create=True)
Session = sessionmaker(engine)
app = recovery.App(session=Session, principal="relay")
app.queue("webhooks", slots=10)
ALLOW_PRIVATE = os.environ.get("RELAY_ALLOW_PRIVATE") == "1"
DEAD_AFTER_SECONDS = 5 * 86_400
DISABLED = "the endpoint is disabled"


class Base(DeclarativeBase):
    __table_args__ = ({"sqlite_autoincrement": True},)  # Tasks refer to ids, so a new row must not get an old one.
    id: Mapped[int] = mapped_column(primary_key=True)


class Endpoint(Base):
    __tablename__ = "endpoints"
    customer_id: Mapped[int] = mapped_column(index=True)
    url: Mapped[str]
    secret: Mapped[str] = mapped_column(default=new_secret)
    is_enabled: Mapped[bool] = mapped_column(default=True)
    failing_since: Mapped[float | None] = mapped_column(sa.Double)

    @validates("url")
    def check_url(self, _, url: str) -> str:
        return check_webhook_url(url)  # Its error is a ValueError, whose text you can show to the customer.


class Event(Base):
    __tablename__ = "events"
    webhook_id: Mapped[str] = mapped_column(default=lambda: f"evt_{uuid.uuid4().hex}")  # A restore repeats row ids.
    body: Mapped[str]


class Attempt(Base):
    __tablename__ = "webhook_attempts"
    endpoint_id: Mapped[int] = mapped_column(index=True)
    event_id: Mapped[int]
    at: Mapped[float] = mapped_column(sa.Double, default=time.time)
    seconds: Mapped[float]
    status: Mapped[int | None]
    error: Mapped[str | None]
    response: Mapped[str]


@app.on_start
def limit_each_endpoint() -> None:
    queue = app.get_queue()
    limits = {status.queue: status.limit for status in queue.queues(with_ended=False) if status.limit}
    if "webhooks" not in limits or limits["webhooks"].per_tenant is None:  # Keep an operator's own number.
        queue.limit("webhooks", per_tenant=2)


def publish(session, customer_id: int, kind: str, data: dict) -> None:
    """Call this in the transaction that makes the change."""
    event = Event(body=json.dumps({"type": kind, "data": data}))
    session.add(event)
    session.flush()
    subscribers = session.scalars(sa.select(Endpoint.id).filter_by(customer_id=customer_id, is_enabled=True)).all()
    app.get_queue().on(session).send_all([deliver.message(endpoint_id, event.id) for endpoint_id in subscribers])


def disable(session, endpoint_id: int) -> None:
    session.execute(sa.update(Endpoint).filter_by(id=endpoint_id).values(is_enabled=False))
    app.get_queue().on(session).cancel(queue="webhooks", tenant=endpoint_id, why=DISABLED)


def enable(session, endpoint_id: int) -> None:
    session.execute(sa.update(Endpoint).filter_by(id=endpoint_id).values(is_enabled=True, failing_since=None))
    queue = app.get_queue().on(session)
    page = [None]
    while page := queue.tasks(queue="webhooks", tenant=endpoint_id, state="cancelled", limit=1000, after=page[-1]):
        if missed := [task.task_id for task in page if task.reason == DISABLED and task.retried_as is None]:
            queue.retry_batch(missed)


def cancel_if_disabled(task_id: str, endpoint_id: int) -> None:
    with Session.begin() as session:  # A function cannot cancel itself in its own session.
        endpoint = session.get(Endpoint, endpoint_id, with_for_update=True)  # `enable` must come before or after.
        if endpoint is None or not endpoint.is_enabled:
            app.get_queue().on(session).cancel(task_id, why=DISABLED)


@app.task(queue="webhooks", tenant="{endpoint_id}", session=True, claim=True, reply_to=None)
def deliver(session, claim, endpoint_id: int, event_id: int):
    endpoint = session.get(Endpoint, endpoint_id)
    event = session.get(Event, event_id)
    session.close()  # Hold no database connection during the request.
    if endpoint is None or not endpoint.is_enabled:
        cancel_if_disabled(claim.task_id, endpoint_id)
        return recovery.Later(0, DISABLED)
    # Below, only add rows or use update(). Assigning to `endpoint` could be a conflict, and then this posts again.
    sent = post_webhook(
        endpoint.url, event.body, webhook_id=event.webhook_id, secret=endpoint.secret, allow_private=ALLOW_PRIVATE
    )
    details = {"seconds": sent.seconds, "status": sent.status, "error": sent.error, "response": sent.body}
    session.add(Attempt(endpoint_id=endpoint_id, event_id=event_id, **details))
    outcome = sent.ending(whole_tenant=True)
    failing_seconds = track_health(session, endpoint_id, has_failed=outcome is not None)
    has_given_up = sent.is_permanent or (isinstance(outcome, recovery.Retry) and claim.is_last_attempt)
    if sent.status == 410 or (has_given_up and failing_seconds > DEAD_AFTER_SECONDS):
        disable(session, endpoint_id)
        return recovery.Later(0, DISABLED)  # Its next run cancels this task too.
    return outcome


def track_health(session, endpoint_id: int, has_failed: bool) -> float:
    """Return for how many seconds the endpoint has had nothing but failures."""
    row = sa.update(Endpoint).filter_by(id=endpoint_id).execution_options(synchronize_session=False)
    if not has_failed:
        session.execute(row.where(Endpoint.failing_since.is_not(None)).values(failing_since=None))
        return 0
    now = time.time()
    row = row.values(failing_since=sa.func.coalesce(Endpoint.failing_since, now))
    return now - (session.scalar(row.returning(Endpoint.failing_since)) or now)


if __name__ == "__main__":
    recovery.migrate(engine.url)
    Base.metadata.create_all(engine)
