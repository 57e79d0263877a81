"""Small agents that use pydantic-ai as its docs teach. They also run on 0.8.0, to store its steps."""

import asyncio
import json
from dataclasses import dataclass, field

import pydantic_ai as ai
import sqlalchemy as sa
from pydantic import BaseModel
from pydantic_ai.models.function import DeltaToolCall, FunctionModel
from sqlalchemy import orm

from recovery import current_steps
from recovery.integrations.pydantic_ai import Durable

AGENTS = {}
IDS_AND_TIMES = {"run_id", "conversation_id", "timestamp", "request_timestamp", "duration", "record_id"}


class Row(orm.declarative_base()):
    __tablename__ = "bookings"
    id = sa.Column(sa.Integer, primary_key=True)
    text = sa.Column(sa.Text)


class Slot(BaseModel):
    hour: int
    room: str = ""


class Interrupting(ai.capabilities.AbstractCapability):
    """Gives the world a chance to interrupt before each model call and each tool call, outside their steps."""

    def __init__(self, world):
        self.world = world

    async def before_model_request(self, ctx, request_context):
        await self.world.between_steps()
        return request_context

    async def before_tool_execute(self, ctx, *, args, **_):
        await self.world.between_steps()
        return args


class World:
    """What one request acts on. It is all in a folder, so that another process can take over."""

    def __init__(self, folder, name, fault=None, at=None, *, is_durable=True):
        folder.mkdir(exist_ok=True)
        self.folder = folder
        self.name = name
        self.fault = fault
        self.at = at
        self.is_durable = is_durable
        self.gap_count = 0
        self.engine = sa.create_engine(f"sqlite:///{folder}/rows.db", poolclass=sa.NullPool)
        Row.metadata.create_all(self.engine)

    def note(self, text, file="effects"):
        with (self.folder / file).open("a") as lines:
            print(text, file=lines)

    def notes(self, file="effects"):
        return (self.folder / file).read_text().splitlines() if (self.folder / file).exists() else []

    def rows(self):
        with self.engine.connect() as connection:
            return connection.scalars(sa.select(Row.text).order_by(Row.id)).all()

    async def between_steps(self):
        self.gap_count += 1
        if self.gap_count == self.at:
            await self.fault(self)

    def is_first_fault(self):
        self.note("fault", "faults")
        return len(self.notes("faults")) == 1

    def model(self, *turns):
        """Return a model that gives one of these answers in each turn: a text, or a tool's name and arguments."""

        def answer(messages, _):
            if vars(self).pop("is_overloaded", False):
                raise ai.ModelHTTPError(529, "gpt-4o")
            number = sum(message.kind == "response" for message in messages)
            self.note(f"model {number}")
            turn = turns[number]
            part = ai.TextPart(turn) if isinstance(turn, str) else ai.ToolCallPart(*turn, f"call-{number}")
            return ai.ModelResponse([part], usage=ai.RequestUsage(input_tokens=1_000), provider_name="openai")

        async def stream(messages, info):
            (part,) = answer(messages, info).parts
            if part.part_kind == "text":
                yield part.content
            else:
                yield {0: DeltaToolCall(part.tool_name, part.args_as_json_str(), tool_call_id=part.tool_call_id)}

        return FunctionModel(answer, stream_function=stream, model_name="gpt-4o")

    def agent(self, *turns, **options):
        capabilities = [Interrupting(self), *[Durable()] * self.is_durable]
        agent = ai.Agent(self.model(*turns), name="clerk", capabilities=capabilities, **options)
        agent.tool_plain(lambda: self.note("mail") or "Εστάλη", name="mail")
        return agent

    async def once(self, text):
        await (current_steps().once if self.is_durable else asyncio.to_thread)(self.note, text)

    async def handler(self, _payload, task):
        self.gap_count = 0
        result = await AGENTS[self.name](self)
        output = repr(await result.get_output() if hasattr(result, "get_output") else result.output)
        messages = result.all_messages_json().decode()
        self.note(json.dumps(messages), "messages")
        await self.between_steps()
        await self.once(f"booked {output}")
        await self.between_steps()
        if vars(self).pop("is_overloaded", False):  # No model call was left to fail.
            raise ai.ModelHTTPError(529, "gpt-4o")
        messages = json.loads(
            messages, object_hook=lambda fields: {key: fields[key] for key in fields.keys() - IDS_AND_TIMES}
        )
        return {"output": output, "messages": messages, "usage": repr(result.usage)}


async def wait(_world):
    await current_steps().ask("boss", "Go on?")


def example(function):
    AGENTS[function.__name__] = function
    return function


MAIL = ("mail", {})


@example
async def structured_output(world):
    turns = (MAIL, ("final_result", {"hour": "soon"}), ("final_result", {"hour": 9}))
    return await world.agent(*turns, output_type=Slot, instructions="Be brief.").run("Plan.")


@example
async def validator_that_reads(world):
    agent = world.agent("8:00", MAIL, "9:00", "10:00", retries=3)

    @agent.output_validator
    def is_free(time: str):
        if f"booked {time!r}" in world.notes() or (time == "8:00" and "mail" not in world.notes()):
            raise ai.ModelRetry(f"{time} is taken.")
        return time

    return await agent.run("Plan.")


@example
async def validator_that_changes_the_output(world):
    agent = world.agent(MAIL, ("final_result", {"hour": 9}), output_type=Slot)

    @agent.output_validator
    def choose_room(slot: Slot):
        slot.room = f"room {len(world.notes())}"
        return slot

    return await agent.run("Plan.")


@example
async def validator_that_adds_a_row(world):
    agent = world.agent(MAIL, "9 am", "10 am", deps_type=orm.Session)

    @agent.output_validator
    async def reserve(context: ai.RunContext, time: str):
        if time in world.rows():
            raise ai.ModelRetry("Taken.")
        context.deps.add(Row(text=time))
        context.deps.flush()
        return time.upper()

    with orm.Session(world.engine) as session, session.begin():
        return await agent.run("Plan.", deps=session)


@example
async def validator_that_takes_a_step(world):
    agent = world.agent(MAIL, "9:00", "10:00")

    @agent.output_validator
    async def reserve(time: str):
        if f"reserved {time}" in world.notes():
            raise ai.ModelRetry("Taken.")
        await world.once(f"reserved {time}")
        return time

    return await agent.run("Plan.")


@example
async def output_function(world):
    def parse(text: str) -> int:
        if not text.isdigit() or f"booked {text}" in world.notes():
            raise ai.ModelRetry("Give a free hour.")
        return int(text)

    return await world.agent("nine", MAIL, "9", output_type=ai.TextOutput(parse)).run("Plan.")


@example
async def session_committed_by_the_tool(world, *, commits=True):
    agent = world.agent(("grant", {}), "Booked.", deps_type=orm.Session)

    @agent.tool
    def grant(context: ai.RunContext):
        context.deps.add(Row(text="credit"))
        if commits:
            context.deps.commit()

    with orm.Session(world.engine) as session:
        result = await agent.run("Help.", deps=session)
        session.commit()
    return result


@example
async def session_committed_by_the_handler(world):
    return await session_committed_by_the_tool(world, commits=False)


@dataclass
class Cart:
    items: list = field(default_factory=list)


@example
async def tool_that_changes_deps(world):
    agent = world.agent(("add", {}), ("add", {}), "Added.", deps_type=Cart)

    @agent.tool
    def add(context: ai.RunContext):
        context.deps.items.append("tea")
        return len(context.deps.items)

    return await agent.run("Shop.", deps=Cart())


@example
async def delegation(world):
    agent = world.agent(("delegate", {}), MAIL, "Done.")
    plain = ai.Agent(world.model("A draft."))
    durable = ai.Agent(world.model("A review."), name="editor", capabilities=[Durable()] * world.is_durable)

    @agent.tool
    async def delegate(context: ai.RunContext):
        return [(await helper.run("Help.", usage=context.usage)).output for helper in (plain, durable)]

    return await agent.run("Write.")


@example
async def history(world):
    agent = world.agent("Hello.", MAIL, "Sent.", system_prompt="Be kind.")
    first = await agent.run("Hello.")
    return await agent.run("Send it.", message_history=first.all_messages())


@example
async def attachments(world):
    photo = ai.BinaryContent(b"\xff\xd8", media_type="image/jpeg")
    agent = world.agent(("fetch", {}), "Seen.")
    agent.tool_plain(lambda: ai.ToolReturn("found", content=["The photo:", photo]), name="fetch")
    return await agent.run(["Look.", photo, ai.TextContent("ticket 7"), ai.StructuredContent({"order": 7})])


@example
async def model_retry(world):
    agent = world.agent(("find", {"order": 0}), ("find", {"order": 7}), "Found.")

    @agent.tool_plain
    def find(order: int):
        world.note(f"find {order}")
        if not order:
            raise ai.ModelRetry("There is no such order.")

    return await agent.run("Find it.")


def with_prepared_tool(world, is_offered):
    async def prepare(context, tool):
        return tool if is_offered(context) else None

    agent = world.agent(("refund", {}), MAIL, ("refund", {}), "Done.", retries=3)
    agent.tool_plain(lambda: world.note("refund"), name="refund", prepare=prepare)
    return agent.run("Refund it.")


@example
async def prepare(world):
    return await with_prepared_tool(world, lambda context: context.run_step > 1)


@example
async def prepare_that_reads(world):
    return await with_prepared_tool(world, lambda _: "mail" in world.notes())


@example
async def streaming(world):
    agent = world.agent(MAIL, ("final_result", {"hour": 9}), output_type=Slot)
    agent.output_validator(lambda slot: Slot(hour=slot.hour, room="blue"))
    async with agent.run_stream("Plan.") as streamed:
        async for _ in streamed.stream_output(debounce_by=None):
            pass
    return streamed
