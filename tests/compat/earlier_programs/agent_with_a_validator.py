"""An agent gets a newly signed URL in each replay, stumbles between its tools, and has a validator that adds a row."""

import os
from uuid import uuid4

import pydantic
import pydantic_ai as ai
import sqlalchemy as sa
from pydantic_ai.models.function import FunctionModel
from sqlalchemy import orm

import recovery
from recovery.integrations.pydantic_ai import Durable
from recovery.worker import Worker

os.environ["PYDANTIC_AI_NO_VERSION_CHECK"] = "1"


class Base(orm.DeclarativeBase):
    pass


class Booking(Base):
    __tablename__ = "bookings"
    id: orm.Mapped[str] = orm.mapped_column(primary_key=True)


class Plan(pydantic.BaseModel):
    hour: int
    room: str = ""
    booking_id: str = ""


recovery.migrate()
engine = sa.create_engine(os.environ["RECOVERY_URL"])
Base.metadata.create_all(engine)
parts = [*map(ai.ToolCallPart, ["mail", "unknown"] * 3), ai.ToolCallPart("final_result", {"hour": 9})]
model = FunctionModel(lambda *_: ai.ModelResponse([parts.pop(0)]))
agent = ai.Agent(model, name="planner", output_type=Plan, retries=0, capabilities=[Durable()])
mails = []


@agent.tool_plain
def mail():
    mails.append("sent")


@agent.output_validator
def book(context: ai.RunContext, plan: Plan):
    plan.booking_id = uuid4().hex
    context.deps.add(Booking(id=plan.booking_id))
    return plan


async def handle(_payload, task):
    with orm.Session(engine) as session:
        result = await agent.run(["Plan.", ai.ImageUrl(f"https://files.example/map.png?{uuid4()}")], deps=session)
        await task.sleep(0.01)
        session.commit()
    return result.output.model_dump(exclude_unset=True)


queue = recovery.Queue.open(principal="shop", backoff=0.01)
task_id = queue.send("default", {}, max_attempts=2).task_id
Worker(queue, handle).run(drain=True)
assert queue.task(task_id).state == "done", queue.task(task_id).reason
with engine.connect() as connection:
    assert queue.task(task_id).result == {"hour": 9, "booking_id": connection.scalars(sa.select(Booking.id)).one()}
assert len(mails) == 3
