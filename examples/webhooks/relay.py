# relay.py
import json
import os
import time

import sqlalchemy as sa
from sqlalchemy.orm import DeclarativeBase, Mapped, mapped_column, sessionmaker

import recovery
from recovery.integrations.outgoing_webhooks import new_secret, post_webhook

engine = recovery.open_engine(os.environ.get("RELAY_DATABASE", "sqlite:///relay.db"), create=True)
Session = sessionmaker(engine)
app = recovery.App(session=Session, principal="relay")
app.queue("webhooks", slots=10)
ALLOW_PRIVATE = os.environ.get("RELAY_ALLOW_PRIVATE") == "1"


class Base(DeclarativeBase):
    id: Mapped[int] = mapped_column(primary_key=True)


class Endpoint(Base):
    __tablename__ = "endpoints"
    customer_id: Mapped[int] = mapped_column(index=True)
    url: Mapped[str]
    secret: Mapped[str] = mapped_column(default=new_secret)
    is_enabled: Mapped[bool] = mapped_column(default=True)


class Event(Base):
    __tablename__ = "events"
    __table_args__ = ({"sqlite_autoincrement": True},)  # Receivers remember ids, so none may be used again.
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


def publish(session, customer_id: int, kind: str, data: dict) -> None:
    """Call this in the transaction that makes the change."""
    event = Event(body=json.dumps({"type": kind, "data": data}))
    session.add(event)
    session.flush()
    subscribers = sa.select(Endpoint.id).filter_by(customer_id=customer_id, is_enabled=True)
    for endpoint_id in session.scalars(subscribers).all():
        deliver.on(session).send(endpoint_id, event.id)


def disable(session, endpoint_id: int) -> None:
    session.execute(sa.update(Endpoint).filter_by(id=endpoint_id).values(is_enabled=False))
    app.get_queue().on(session).cancel(queue="webhooks", tenant=endpoint_id, why="the endpoint was disabled")


@app.task(queue="webhooks", tenant="{endpoint_id}", session=True, claim=True, reply_to=None)
def deliver(session, claim, endpoint_id: int, event_id: int):
    endpoint = session.get(Endpoint, endpoint_id)
    event = session.get(Event, event_id)
    if endpoint is None or not endpoint.is_enabled:
        return None
    session.close()  # Hold no database connection during the request.
    sent = post_webhook(
        endpoint.url, event.body, webhook_id=f"evt_{event_id}", secret=endpoint.secret, allow_private=ALLOW_PRIVATE
    )
    outcome = {"seconds": sent.seconds, "status": sent.status, "error": sent.error, "response": sent.body}
    session.add(Attempt(endpoint_id=endpoint_id, event_id=event_id, **outcome))
    ending = sent.ending(whole_tenant=True)
    has_given_up = isinstance(ending, recovery.Retry) and claim.is_last_attempt
    if sent.is_permanent or (has_given_up and not has_accepted_since(session, endpoint_id, claim.received_at)):
        disable(session, endpoint_id)
    return ending


def has_accepted_since(session, endpoint_id: int, since: float) -> bool:
    accepted = sa.select(Attempt.id).filter_by(endpoint_id=endpoint_id, error=None).where(Attempt.at >= since)
    return session.scalar(accepted.limit(1)) is not None


if __name__ == "__main__":
    recovery.migrate(engine.url)
    Base.metadata.create_all(engine)
    app.get_queue().limit("webhooks", per_tenant=2)
