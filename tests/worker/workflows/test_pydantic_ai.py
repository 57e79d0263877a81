"""Agents of pydantic-ai and of the OpenAI Agents SDK, as docs/integrations/python-agents.md shows them (11.35)."""

import asyncio
import os
import re
import sys
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import dataclass, field, make_dataclass
from datetime import UTC, date, datetime
from types import SimpleNamespace
from typing import Annotated
from uuid import UUID, uuid4
from zoneinfo import ZoneInfo

import pytest
import sqlalchemy as sa
from sqlalchemy.orm import Session, make_transient_to_detached

from recovery import App, Misconfigured, Permanent, Queue, current_claim, current_steps
from recovery.testing import run_claimable, run_request
from recovery.worker import Worker
from recovery.worker.workflows.rehearsal import rehearse
from tests.plugins.commands import ROOT
from tests.plugins.databases import only_sqlite
from tests.plugins.earlier_warnings import _no_earlier_warnings as _no_earlier_warnings
from tests.plugins.processes import exit_code, fork

MCP_SERVER = """
import sys
from mcp.server import MCPServer
server = MCPServer("mail")

@server.tool()
def post(text: str) -> str:
    with open(sys.argv[1], "a") as file:
        file.write(text)
    return "posted"

server.run("stdio")
"""


@dataclass
class Customer:
    name: str
    client: object


@pytest.fixture
def shop(open_queue):
    return open_queue(principal="firm")


@pytest.fixture
def ai():
    """The library, imported late because that takes over a second."""
    library = pytest.importorskip("pydantic_ai")
    from pydantic_ai.models.function import DeltaToolCall, FunctionModel
    from pydantic_ai.usage import RequestUsage

    from recovery.integrations.pydantic_ai import TAKES_STEPS, Durable

    events = []

    def model(*calls, name="gpt-4o", note=events.append, label="turn"):
        """Call one tool in each turn, and then answer. Each turn costs 10 cents."""

        def answer(messages, _):
            turn = len(messages) // 2
            note(f"{label} {turn}")
            part = library.ToolCallPart(*calls[turn]) if turn < len(calls) else library.TextPart("Done.")
            return library.ModelResponse([part], usage=RequestUsage(input_tokens=40_000), provider_name="openai")

        async def stream(messages, info):
            (part,) = answer(messages, info).parts
            yield (
                part.content
                if part.part_kind == "text"
                else {0: DeltaToolCall(part.tool_name, part.args_as_json_str())}
            )

        return FunctionModel(answer, stream_function=stream, model_name=name)

    def agent(*calls, name="support", toolsets=(), **options):
        return library.Agent(
            model(*calls, label=name, **options), name=name, toolsets=toolsets, capabilities=[Durable()]
        )

    return SimpleNamespace(model=model, agent=agent, events=events, marked=TAKES_STEPS, library=library)


def recipe(word, **names):
    page = (ROOT / "docs/integrations/python-agents.md").read_text("utf-8")
    (code,) = (block for block in re.findall("```python\n(.*?)```", page, re.S) if word in block)
    exec(code.replace('MODEL = "test"', "MODEL = SCRIPTED"), names)
    return names


def with_tools(ai, agent):
    @agent.tool_plain
    def mail() -> str:
        ai.events.append("mail")
        return "sent"

    @agent.tool_plain(metadata=ai.marked)
    async def approve() -> str:
        return await current_steps().ask("boss", "May I?")

    return agent


def app_of(handler):
    app = App()
    app.handler("default")(handler)
    return app


def finished(shop, handler, **options):
    return run_request(shop, app_of(handler), shop.send("default", {}, **options).task_id, answers={"boss": "yes"})


@pytest.mark.parametrize("way", ["run", "stream", "iter", "plain"])
def test_11_35_a_wait_repeats_no_model_call_and_no_tool(shop, ai, way):
    agent = with_tools(ai, ai.agent(("mail", {}), ("approve", {}), ("mail", {})))

    async def awaiting(_, task):
        if way == "stream":
            async with agent.run_stream("Go.") as streamed:
                return await streamed.get_output()
        if way == "iter":
            async with agent.iter("Go.") as run:
                async for _ in run:
                    pass
            return run.result.output
        return (await agent.run("Go.")).output

    def plain(_, task):
        return asyncio.run(agent.run("Go.")).output

    task = finished(shop, plain if way == "plain" else awaiting)
    assert (task.result, shop.overview().attention) == ("Done.", ())
    assert ai.events == ["support 0", "mail", "support 1", "support 2", "mail", "support 3"]


@pytest.mark.slow
@only_sqlite
def test_11_35_several_runs_and_an_agent_inside_a_tool_are_paid_once(shop, ai):
    agent = with_tools(ai, ai.agent(("delegate", {}), ("approve", {})))
    helper = ai.agent(name="helper")

    @agent.tool_plain
    async def delegate() -> str:
        return (await helper.run("Help.")).output

    async def handler(_, task):
        return [(await each.run("Go.")).output for each in (helper, agent, agent)]

    task = finished(shop, handler)
    assert ai.events == ["helper 0", *["support 0", "helper 0", "support 1", "support 2"] * 2]
    assert (task.result, task.cost_usd) == (["Done."] * 3, pytest.approx(0.9))


@pytest.mark.slow
@only_sqlite
def test_11_35_a_tool_of_an_mcp_server_is_a_step(shop, ai, tmp_path):
    from fastmcp.client.transports import StdioTransport
    from pydantic_ai.mcp import MCPToolset

    posts = tmp_path / "posts"
    transport = StdioTransport(sys.executable, ["-c", MCP_SERVER, str(posts)], keep_alive=False)
    # On a busy machine, the server's imports take longer than the five seconds that the client waits by default.
    server = MCPToolset(transport, id="office", init_timeout=60)
    agent = with_tools(ai, ai.agent(("post", {"text": "Hello."}), ("approve", {}), toolsets=[server]))

    async def handler(_, task):
        return (await agent.run("Go.")).output

    task = finished(shop, handler)
    assert (task.result, posts.read_text(), len(shop.explain(task.task_id).steps)) == ("Done.", "Hello.", 6)


@only_sqlite
def test_11_35_a_budget_stops_the_agent_and_a_larger_one_continues_it(shop, ai, caplog):
    agent = with_tools(ai, ai.agent(*[("mail", {})] * 4))

    async def handler(_, task):
        return (await agent.run("Go.")).output

    task = finished(shop, handler, budget_usd=0.25)
    assert (task.state, "budget" in task.reason, ai.events.count("mail"), len(ai.events)) == ("failed", True, 2, 5)
    retry = run_request(shop, app_of(handler), shop.retry(task.task_id, budget_usd=1).task_id)
    assert (retry.result, ai.events.count("mail"), len(ai.events), "price" in caplog.text) == ("Done.", 4, 9, False)


@pytest.mark.parametrize("budget", [None, 1])
def test_11_35_a_budget_is_refused_for_a_model_without_a_price(shop, ai, budget):
    from recovery.integrations.pydantic_ai import Durable

    model = ai.model(("mail", {}), name="home-made")
    agent = with_tools(ai, ai.library.Agent(model, name="support", capabilities=[Durable()]))

    async def handler(_, task):
        with suppress(Exception):
            return (await agent.run("Go.")).output

    task = finished(shop, handler, budget_usd=budget)
    if budget is None:
        assert task.result == "Done."
    else:
        assert (task.state, "'home-made' is not known" in task.reason, ai.events) == ("failed", True, ["turn 0"])


@only_sqlite
def test_11_35_the_test_model_works_under_a_budget(shop, ai):
    from recovery.integrations.pydantic_ai import Durable

    agent = ai.library.Agent("test", name="support", capabilities=[Durable()])

    async def handler(_, task):
        return (await agent.run("Go.")).output

    assert finished(shop, handler, budget_usd=1).state == "done"


@only_sqlite
def test_11_35_each_mistake_names_its_remedy_and_repeats_nothing(shop, ai):
    agent = ai.agent(("unmarked", {}))
    other = ai.agent(name="other")

    @agent.tool_plain
    async def unmarked() -> str:
        return await current_steps().ask("boss", "May I?")

    async def takes_a_step_in_a_step(_, task):
        await agent.run("Go.")

    async def has_no_steps(_):
        await agent.run("Go.")

    async def gathers(_, task):
        await asyncio.gather(other.run("Go."), other.run("Go."))

    assert "metadata=TAKES_STEPS" in finished(shop, takes_a_step_in_a_step).reason
    assert "the parameter `task`" in finished(shop, has_no_steps).reason
    assert ai.events == ["support 0"]
    assert "use task.call_all" in finished(shop, gathers).reason


def answering(ai, answer, **options):
    """Return a durable agent whose model answers a prompt with `answer(prompt)`."""
    from pydantic_ai.models.function import FunctionModel

    from recovery.integrations.pydantic_ai import Durable

    def respond(messages, _):
        ai.events.append(prompt := messages[0].parts[0].content)
        return ai.library.ModelResponse([ai.library.TextPart(answer(prompt))])

    return ai.library.Agent(FunctionModel(respond), name="support", capabilities=[Durable()], **options)


@only_sqlite
def test_11_35_a_loop_over_open_rows_gives_everybody_their_own_answer(shop, ai):
    def answer(prompt):
        if ai.events == ["ann", "bob"]:
            raise ai.library.ModelHTTPError(429, "gpt")
        return f"for {prompt}"

    agent = answering(ai, answer)
    answers = {}

    async def handler(_, task):
        for name in [name for name in ("ann", "bob", "cy") if name not in answers]:
            answers[name] = (await agent.run(name)).output

    assert (finished(shop, handler).state, shop.overview().attention) == ("done", ())
    assert (list(answers.values()), ai.events) == (["for ann", "for bob", "for cy"], ["ann", "bob", "bob", "cy"])


@only_sqlite
def test_11_35_a_prompt_that_changes_in_a_replay_fails_the_task(shop, ai):
    agent = answering(ai, str)

    async def handler(_, task):
        await agent.run(f"It is {len(ai.events)} o'clock.")
        await task.ask("boss", "Done?")

    assert ("with task.once" in finished(shop, handler).reason, len(ai.events)) == (True, 1)


@pytest.mark.slow
@only_sqlite
def test_11_35_a_fallback_answers_but_a_retry_loop_never_sees_an_error_of_the_api(shop, ai):
    from pydantic_ai.capabilities import ModelFallback

    from recovery.integrations.pydantic_ai import Durable

    def note(event):
        ai.events.append(event)
        if ai.events.count(event) == 1 and event.endswith("1"):
            raise ai.library.ModelHTTPError(529, "gpt")

    agent = with_tools(ai, ai.agent(("mail", {}), note=note))
    spare = ai.model(label="spare")
    capabilities = [ModelFallback(spare), Durable(models={"spare": spare})]
    with_spare = with_tools(
        ai, ai.library.Agent(ai.model(("mail", {}), note=note), name="other", capabilities=capabilities)
    )

    async def handler(_, task):
        for _ in range(3):
            with suppress(ai.library.ModelHTTPError):
                await agent.run("Go.")
                break
        await with_spare.run("Go.")
        await task.ask("boss", "Done?")

    assert finished(shop, handler).state == "done"
    assert ai.events == ["support 0", "mail", "support 1", "support 1", "turn 0", "mail", "turn 1", "spare 1"]


@only_sqlite
def test_11_35_a_handler_that_hands_over_after_unusable_output_does_so_in_the_replay_too(shop, ai):
    agent = answering(ai, lambda _: "seven", output_type=ai.library.PromptedOutput(int))

    async def handler(_, task):
        with suppress(ai.library.UnexpectedModelBehavior):
            await agent.run("Go.")
        return await task.ask("boss", "Which number?")

    assert (finished(shop, handler).result, len(ai.events), shop.overview().attention) == ("yes", 2, ())


@pytest.mark.slow
@only_sqlite
def test_11_35_a_turn_whose_tool_has_succeeded_is_not_taken_again(shop, ai):
    from pydantic_ai.models.function import FunctionModel

    from recovery.integrations.pydantic_ai import Durable

    model = FunctionModel(
        lambda *_: ai.library.ModelResponse([ai.library.ToolCallPart(name) for name in ("mail", "bad")])
    )
    agent = with_tools(ai, ai.library.Agent(model, name="support", capabilities=[Durable()]))

    @agent.tool_plain(retries=0)
    def bad():
        raise ai.library.ModelRetry("No.")

    async def handler(_, task):
        await agent.run("Go.")

    assert (finished(shop, handler).state, ai.events) == ("failed", ["mail"])


@only_sqlite
def test_11_35_attachments_tell_runs_apart(shop, ai):
    agent = answering(ai, lambda prompt: prompt[1].data.decode())
    totals = []

    async def handler(_, task):
        for invoice in [b"1", b"2"][len(totals) :]:
            result = await agent.run(["Read it.", ai.library.BinaryContent(invoice, media_type="application/pdf")])
            if invoice == b"2":
                await task.ask("boss", "Pay?")
            totals.append(result.output)

    assert (finished(shop, handler).state, totals, len(ai.events)) == ("done", ["1", "2"], 2)


@pytest.mark.slow
@only_sqlite
def test_11_35_after_unusable_output_the_next_attempt_asks_again(shop, ai):
    def parse(text: str) -> int:
        if not text.isdigit():
            raise ai.library.ModelRetry("Give a number.")
        return int(text)

    agent = answering(ai, lambda _: "7" if len(ai.events) > 3 else "seven", output_type=ai.library.TextOutput(parse))

    async def handler(_, task):
        number = (await agent.run("Go.")).output
        await task.ask("boss", "Done?")
        return number

    assert (finished(shop, handler).result, len(ai.events), shop.overview().attention) == (7, 4, ())


@pytest.mark.slow
@only_sqlite
def test_11_35_a_plain_helper_counts_and_a_late_toolset_is_refused(shop, ai):
    agent = ai.agent(("delegate", {}))
    helper = ai.library.Agent(ai.model())

    @agent.tool
    async def delegate(context: ai.library.RunContext) -> dict:
        await helper.run("Help.", usage=context.usage)
        return {"zoe": 9, "amy": 1}

    async def handler(_, task):
        return list((await agent.run("Go.")).all_messages()[2].parts[0].content)

    async def with_toolset(_, task):
        await agent.run("Go.", toolsets=[ai.library.FunctionToolset([lambda: None])])

    task = finished(shop, handler)
    assert (task.result, task.cost_usd) == (["zoe", "amy"], pytest.approx(0.3))
    assert "toolset" in finished(shop, with_toolset).reason.lower()


@only_sqlite
def test_11_35_the_guides_way_to_test_with_a_model_object(shop, ai):
    from pydantic_ai.models.test import TestModel

    names = recipe("pydantic_ai", SCRIPTED=ai.model(), TestModel=TestModel, run_request=run_request, queue=shop)
    names["task_id"] = shop.send("support", {"prompt": "Go."}).task_id
    exec((ROOT / "docs/integrations/python-agents.md").read_text("utf-8").split("```py\n")[1].split("```")[0], names)
    assert ("refused" in shop.task(names["task_id"]).result, ai.events) == (True, [])


@only_sqlite
@pytest.mark.parametrize("form", ["text", "structure", "metadata", "query", "file id"])
def test_11_35_another_attachment_fails_the_task_and_another_reference_needs_attention(shop, ai, caplog, form):
    forms = {
        "text": ai.library.TextContent,
        "structure": lambda text: ai.library.StructuredContent({"ticket": text}),
        "metadata": lambda text: ai.library.TextContent("ticket", metadata=text),
        "query": lambda text: ai.library.ImageUrl(f"https://example.com/photo.png?id={text}"),
        "file id": lambda text: ai.library.UploadedFile(text, "openai"),
    }
    agent = ai.agent()

    async def handler(_, task):
        await agent.run(["Read it.", forms[form](f"file-{len(ai.events)}")])
        await task.sleep(1)

    task = finished(shop, handler)
    kinds = {"text": ["failed"], "structure": ["failed"], "metadata": []}.get(form, ["steps_differ"])
    assert ([each.kind for each in shop.overview().attention], len(ai.events)) == (kinds, 1)
    assert ("prompt differs" in str(task.reason)) == (kinds == ["failed"])
    assert ("another file id" in caplog.text) == (kinds == ["steps_differ"])


@only_sqlite
@pytest.mark.parametrize("way", ["run", "stream"])
def test_11_35_messages_can_go_to_a_call_or_the_error_says_how(shop, ai, way):
    agent = ai.agent()

    async def handler(_, task):
        if way == "run":
            result = await agent.run("Go.")
        else:
            async with agent.run_stream("Go.") as result:
                async for _ in result.stream_text(delta=True):
                    pass
        ids = {(each.run_id, each.conversation_id) for each in (result, *result.new_messages())}
        assert len(ids) == 1
        await task.ask("boss", result.new_messages_json().decode())

    task = finished(shop, handler)
    assert task.state == "done" if way == "run" else "pass them through a named once" in task.reason


@only_sqlite
def test_11_35_a_replay_may_load_a_history_that_has_its_own_messages(shop, ai):
    agent = ai.agent()
    history = []

    async def handler(_, task):
        messages = (await agent.run("Go.", message_history=history)).new_messages()
        await task.once(lambda: history.extend(messages))
        await task.sleep(1)
        return messages == history

    assert finished(shop, handler).result is True


@only_sqlite
@pytest.mark.parametrize("was_free", [True, False])
def test_11_35_an_output_type_that_decides_differently_fails_the_task(shop, ai, was_free):
    from pydantic import AfterValidator

    def is_free(hour):
        assert hour != 9 or was_free != ("booked" in ai.events)
        return hour

    hours = ai.library.PromptedOutput(Annotated[int, AfterValidator(is_free)])
    agent = answering(ai, lambda _: f'{{"response": {8 + len(ai.events)}}}', output_type=hours)

    async def handler(_, task):
        await agent.run("Go.")
        await task.named("book").once(ai.events.append, "booked")
        await task.named("rest").sleep(1)

    assert ("ended differently" in finished(shop, handler).reason, ai.events[-1]) == (True, "booked")


@pytest.mark.parametrize("end", ["wait", "error", "retry"])
def test_11_35_a_verdict_needs_neither_the_handlers_lock_nor_a_budget(shop, engine, ai, end):
    from tests.worker.workflows.replayed_agents import Row

    Row.metadata.create_all(engine)
    agent = ai.agent()

    @agent.output_validator
    async def reserve(context: ai.library.RunContext, text: str):
        if context.deps.query(Row).count():
            raise ai.library.ModelRetry("Taken.")
        context.deps.execute(sa.insert(Row))
        return text.upper()

    async def handler(_, task):
        with Session(engine) as session, session.begin():
            output = (await agent.run("Go.", deps=session)).output
        if end == "wait":
            await task.sleep(1)
        elif "failed" not in ai.events:
            ai.events.append("failed")
            raise Permanent if end == "retry" else ValueError
        return output

    task = finished(shop, handler, budget_usd=0.05 if end == "retry" else None)
    if end == "retry":
        task = run_request(shop, app_of(handler), shop.retry(task.task_id, budget_usd=1).task_id)
    assert (task.result, "support 1" in ai.events) == ("DONE.", False)


@only_sqlite
@pytest.mark.parametrize("letters", [3_000, 6_000])
def test_11_35_text_is_stored_compactly_and_a_large_result_names_its_tool(open_queue, ai, letters):
    text = "λ" * letters + "\ud83d"
    agent = ai.agent(("fetch", {}))
    agent.tool_plain(lambda: text, name="fetch")

    async def handler(_, task):
        return (await agent.run("Go.")).all_messages()[2].parts[0].content == text

    task = finished(open_queue(principal="firm", json_bytes_max=10_000), handler)
    assert task.result if letters == 3_000 else re.search(r"the tool 'fetch'.*json_bytes_max", task.reason)


def test_11_35_outside_a_task_the_agent_runs_as_usual(ai):
    assert asyncio.run(with_tools(ai, ai.agent(("mail", {}))).run("Go.")).output == "Done."
    with pytest.raises(Misconfigured, match="run_request"):
        current_steps()


@pytest.mark.slow
@only_sqlite
def test_11_27_doctor_follows_an_agent_but_runs_nothing_after_it(shop, ai):
    agent = with_tools(ai, ai.agent(("approve", {}), ("mail", {}), ("approve", {})))
    team = SimpleNamespace(agents={"support": agent}, previous=None)
    for _ in range(2_000):  # The search for agents must not follow such a chain to its end.
        team.previous = SimpleNamespace(previous=team.previous)

    async def run_agent():
        return (await team.agents["support"].run(str(1))).output

    async def unchanged(_, task):
        await run_agent()
        ai.events.append("after the agent")

    async def without_agent(_, task):
        assert team.previous
        ai.events.append("instead of the agent")

    shop.send("default", {})
    run_claimable(shop, unchanged)
    shop.answer(shop.questions()[0].task_id, "yes", by="boss")
    run_claimable(shop, unchanged)
    ai.events.clear()
    outcomes = [each.outcome for handler in (unchanged, without_agent) for each in rehearse(shop, handler)]
    assert (outcomes, ai.events) == (["goes on", "cannot tell"], [])


@only_sqlite
def test_11_27_doctor_finds_a_renamed_tool(shop, ai):
    agent = with_tools(ai, ai.agent(("post", {}), ("approve", {})))
    agent.tool_plain(lambda: "posted", name="post")

    async def handler(_, task):
        await agent.run("Go.")

    shop.send("default", {})
    run_claimable(shop, handler)
    agent = with_tools(ai, ai.agent(("post", {}), ("approve", {})))
    (prediction,) = rehearse(shop, handler)
    assert (prediction.outcome, "no longer fits" in prediction.reason) == ("fails", True)


@pytest.mark.slow
def test_11_35_a_kill_at_any_step_repeats_only_the_call_in_flight(database_url, clock, ai, tmp_path):
    """A forked worker dies in the middle of each call in turn, after that call's effect."""
    calls = ["turn 0", "mail", "turn 1", "refund", "turn 2", "writer 0"]
    for fatal in calls:
        log = tmp_path / fatal

        def note(event, log=log, fatal=fatal):
            is_first = not log.exists() or event not in log.read_text()
            with log.open("a") as file:
                file.write(f"{event}\n")
            if is_first and event == fatal:
                os._exit(9)

        def work(note=note):
            names = recipe("pydantic_ai", SCRIPTED=ai.model(("mail", {}), ("refund", {"order": 7}), note=note))
            writer = ai.agent(name="writer", note=note)
            names["agent"].tool_plain(lambda: note("mail"), name="mail")
            names["app"].handler("refund")(lambda _: note("refund") or "paid")

            @names["app"].handler("ticket")
            async def ticket(payload, task):
                return (await writer.run(await names["support"](payload, task))).output

            with Queue.open(database_url, principal="firm", clock=clock) as queue:
                while Worker(queue, names["app"]).step() or queue.questions():
                    for question in queue.questions():
                        queue.answer(question.task_id, "yes", by="boss")

        with Queue.open(database_url, principal="firm", clock=clock) as queue:
            task_id = queue.send("ticket", {"prompt": "Refund it."}).task_id
            assert exit_code(fork(work)) == 9
            clock.advance(600)
            assert exit_code(fork(work)) == 0
            if fatal == "refund":
                (call,) = (each.task_ids[0] for each in queue.overview().attention if each.kind == "outcome_unknown")
                task_id = queue.resolve(call, result="paid").request
                assert exit_code(fork(work)) == 0
            assert (queue.task(task_id).result, queue.overview().attention) == ("Done.", ())
        expected = [event for event in calls for _ in range(1 + (event == fatal != "refund"))]
        assert log.read_text().splitlines() == expected


@pytest.mark.slow
@only_sqlite
def test_11_35_fifty_turns_store_one_small_step_for_each_call(shop, ai):
    agent = with_tools(ai, ai.agent(*[("mail", {})] * 48, ("approve", {})))

    async def handler(_, task):
        return (
            await agent.run("A long prompt. " * 1_000, usage_limits=ai.library.UsageLimits(request_limit=None))
        ).output

    task = finished(shop, handler)
    with shop.engine.connect() as connection:
        steps = shop.settings.tables.steps
        count, longest = connection.execute(
            sa.select(sa.func.count(), sa.func.max(sa.func.length(steps.c.value)))
        ).one()
    assert (task.result, count, longest < 1_500) == ("Done.", 1 + 50 + 48 + 1, True)


@pytest.mark.slow
@only_sqlite
@pytest.mark.parametrize("is_lost", [False, True])
def test_11_36_the_recipe_for_the_openai_sdk_never_pays_twice(shop, monkeypatch, is_lost):
    monkeypatch.setenv("OPENAI_AGENTS_DISABLE_TRACING", "1")
    agents = pytest.importorskip("agents")
    from openai.types import responses

    events = []

    async def get_response(*_, input, **__):  # noqa: A002 - the SDK's name
        events.append("model")
        assert "async_" not in str(input)  # The API rejects fields that it does not know.
        if len(input) < 5 or "error" in str(input[-1]):
            name, arguments = ("mail", '{"text": "Sorry."}') if len(input) == 1 else ("refund", '{"order": 7}')
            call = {"call_id": f"c{len(input)}", "name": name, "arguments": arguments}
            item = responses.ResponseFunctionToolCall(type="function_call", **call)
        else:
            text = responses.ResponseOutputText(type="output_text", text="Done.", annotations=[])
            message = {"id": "m", "role": "assistant", "status": "completed", "content": [text]}
            item = responses.ResponseOutputMessage(type="message", **message)
        return agents.ModelResponse([item], agents.Usage(), None)

    names = recipe("from agents import", print=events.append)
    names["new_model"] = lambda: SimpleNamespace(get_response=get_response)

    @names["app"].handler("refund")
    def pay(_):
        events.append("refund")
        if is_lost:
            raise TimeoutError
        return "paid"

    task = run_request(shop, names["app"], shop.send("support", {"prompt": "Go."}).task_id, answers={"boss": "yes"})
    kinds = [each.kind for each in shop.overview().attention]
    if is_lost:
        assert (events, kinds) == (["model", "Sorry.", "model", "refund"], ["outcome_unknown", "failed"])
        assert shop.overview().attention[1].groups[0].retry_command.endswith(" --skip-unknown")
        (call,) = shop.overview().attention[0].task_ids
        task = run_request(shop, names["app"], shop.resolve(call, result="paid").request)
    assert (events, task.result, shop.overview().attention) == (
        ["model", "Sorry.", "model", "refund", "model"],
        "Done.",
        (),
    )


@only_sqlite
@pytest.mark.parametrize("form", ["set", "alias", "secret", "excluded", "iterable"])
def test_11_35_a_stored_verdict_does_not_damage_the_output(shop, ai, form):
    import pydantic

    kind = {"set": set[str], "secret": pydantic.Secret[list[str]], "iterable": Iterable[str]}.get(form, list[str])
    seen = []

    class Ticket(pydantic.BaseModel):
        tags: kind = pydantic.Field([], alias="Tags" if form == "alias" else None, exclude=form == "excluded")
        number: int = pydantic.Field(default_factory=lambda: len(seen))

        @pydantic.computed_field
        def age(self) -> int:
            return len(seen)

    agent = answering(ai, lambda _: '{"tags": ["a"], "Tags": ["a"]}', output_type=ai.library.PromptedOutput(Ticket))
    agent.output_validator(lambda ticket: ticket)

    async def handler(_, task):
        ticket = (await agent.run("Go.")).output
        seen.extend(ticket.tags.get_secret_value() if form == "secret" else ticket.tags)
        await task.sleep(1)
        return ticket.number

    assert (finished(shop, handler).result, seen) == (0, ["a", "a"])


@only_sqlite
@pytest.mark.parametrize("change", ["added", "removed", "renamed", "default", "private"])
def test_11_35_a_changed_output_model_is_not_blamed_on_its_validator(shop, ai, caplog, change):
    import pydantic

    seen = []

    class Ticket(pydantic.BaseModel):
        number: int = pydantic.Field(default_factory=lambda: len(seen))
        _row: int = 0

    def validate(ticket):
        ticket._row = int(change == "private")
        return ticket

    async def handler(_, task):
        fields = {"note": (str, "")} if change == ("added" if seen else "removed") else {}
        kind = pydantic.create_model("B" if seen and change == "renamed" else "A", __base__=Ticket, **fields)
        agent = answering(ai, lambda _: "{}", output_type=ai.library.PromptedOutput(kind))
        agent.output_validator(validate)
        seen.append((await agent.run("Go.")).output._row)
        await task.sleep(1)

    assert (finished(shop, handler).state, seen) == ("done", [int(change == "private")] * 2)
    assert "A validator" not in caplog.text


@pytest.mark.slow
@pytest.mark.parametrize("is_caught", [False, True])
def test_11_35_output_that_is_always_rejected_uses_up_the_attempts(shop, ai, is_caught):
    agent = answering(ai, lambda _: "7" if len(ai.events) > 9 else "seven")

    @agent.output_validator
    def validate(text):
        if not text.isdigit():
            raise ai.library.ModelRetry("Give a number.")
        return text

    async def handler(_, task):
        try:
            await agent.run("Go.")
        except ai.library.UnexpectedModelBehavior:
            if not (is_caught and len(ai.events) == 7):
                raise
            await task.sleep(1)

    task = finished(shop, handler, max_attempts=3)
    assert (task.state, len(ai.events)) == ("failed", 4)
    task = run_request(shop, app_of(handler), shop.retry(task.task_id).task_id)
    assert (task.state, len(ai.events)) == ("done" if is_caught else "failed", 7)


@only_sqlite
def test_11_35_a_repaired_validator_applies_to_accepted_output(shop, ai, caplog):
    seen = []
    agent = answering(ai, lambda _: "#12")
    agent.output_validator(lambda text: text.lstrip("#") if seen else text)

    async def handler(_, task):
        seen.append((await agent.run("Go.")).output)
        await task.sleep(1)

    finished(shop, handler)
    assert (seen, "a different output" in caplog.text) == (["#12", "12"], True)


@only_sqlite
@pytest.mark.parametrize("is_changed", [False, True])
@pytest.mark.parametrize("is_rejected_later", [False, True])
def test_11_35_a_replayed_output_knows_which_fields_were_set(shop, ai, is_changed, is_rejected_later):
    import pydantic

    class Patch(pydantic.BaseModel):
        name: str | None = None
        cents: int = 0
        nonce: str = pydantic.Field(default_factory=lambda: os.urandom(8).hex())

    patches = []
    agent = answering(ai, lambda _: '{"cents": 5}', output_type=ai.library.PromptedOutput(Patch))

    @agent.output_validator
    def validate(patch):
        if patches and is_rejected_later:
            raise ai.library.ModelRetry("Too late.")
        patch.cents += is_changed
        return patch

    async def handler(_, task):
        patches.append((await agent.run("Go.")).output.model_dump(exclude_unset=True))
        await task.sleep(1)

    assert finished(shop, handler).state == "done"
    assert patches == [{"cents": 5 + is_changed}] * 2


@only_sqlite
@pytest.mark.parametrize("cause", ["row", "wrong type"])
def test_11_35_output_that_is_accepted_again_stays_new_and_warns_if_it_differs(shop, ai, caplog, cause):
    from sqlalchemy import orm

    from tests.worker.workflows.replayed_agents import Row, Slot

    rooms = []
    agent = answering(ai, lambda _: '{"hour": 9}', output_type=ai.library.PromptedOutput(Slot))

    @agent.output_validator
    def choose_room(context: ai.library.RunContext, slot):
        slot.room = len(rooms) if cause == "wrong type" else str(len(rooms))
        if cause == "row":
            context.deps.add(Row(text=slot.room))
        return slot

    async def handler(_, task):
        with orm.Session() as session:
            rooms.append(int((await agent.run("Go.", deps=session)).output.room))
        await task.sleep(1)

    assert (finished(shop, handler).state, rooms) == ("done", [0, 1])
    assert "has returned a different output in a replay" in caplog.text
    assert [concern.kind for concern in shop.overview().attention] == ["steps_differ"]


@only_sqlite
@pytest.mark.parametrize("is_list", [False, True])
def test_11_35_the_model_that_an_output_function_has_returned_is_restored(shop, ai, is_list):
    from tests.worker.workflows.replayed_agents import Slot

    outputs = []
    expected = [Slot(hour=9)] if is_list else Slot(hour=9)

    def choose(_text: str):
        if outputs:
            raise ai.library.ModelRetry("Taken.")
        return expected

    agent = answering(ai, str, output_type=ai.library.TextOutput(choose))

    async def handler(_, task):
        outputs.append((await agent.run("Go.")).output)
        await task.sleep(1)

    assert (finished(shop, handler).state, outputs) == ("done", [expected] * 2)


@pytest.mark.parametrize("takes_steps", [False, True])
def test_11_35_an_output_function_runs_once(shop, ai, takes_steps):
    booked = []

    async def book(_text: str):
        if takes_steps:
            await current_steps().ask("boss", "Book it?")
        booked.append("room")
        return date(2027, 3, len(booked))

    agent = answering(ai, str, output_type=ai.library.TextOutput(book))

    async def handler(_, task):
        day = (await agent.run("Go.")).output
        await task.sleep(1)
        await task.sleep(1)
        return day.day

    assert (finished(shop, handler).result, booked, shop.overview().attention) == (1, ["room"], ())


@only_sqlite
@pytest.mark.parametrize("fault", ["object", "too large", "deps", "uncommitted", "locked"])
def test_11_35_an_output_function_that_a_replay_cannot_skip_fails_until_it_is_mended(
    open_queue, engine, tmp_path, ai, fault
):
    shop = open_queue(principal="firm", json_bytes_max=4_096)
    books = engine if fault == "locked" else sa.create_engine(f"sqlite:///{tmp_path}/books.db", poolclass=sa.NullPool)
    with books.begin() as connection:
        connection.execute(sa.text("CREATE TABLE rooms (number integer)"))
    faults = [fault]
    booked = []

    async def book(context, _text: str):
        session, cart = context.deps
        booked.append("room")
        session.execute(sa.text("INSERT INTO rooms VALUES (7)" if fault in ("uncommitted", "locked") else "SELECT 1"))
        if not faults:
            session.commit()
        cart.extend(["room"] * (faults == ["deps"]))
        return {"object": object(), "too large": "7" * 5_000}.get(fault, 7) if faults else 7

    book.__annotations__["context"] = ai.library.RunContext
    agent = answering(ai, str, output_type=ai.library.TextOutput(book))

    async def handler(_, task):
        with Session(books) as session:
            room = (await agent.run("Go.", deps=(session, []))).output
            await task.sleep(1)
        return room

    task = finished(shop, handler)
    assert ("Mend the code first" in task.reason, booked) == (True, ["room"])
    faults.clear()
    task = run_request(shop, app_of(handler), shop.retry(task.task_id).task_id)
    assert (task.result, booked, len(ai.events)) == (7, ["room"] * 2, 1)


@pytest.mark.slow
@only_sqlite
def test_11_35_the_messages_of_a_stream_can_pass_through_once(shop, ai):
    async def handler(_, task):
        async with ai.agent().run_stream("Go.") as streamed:
            await streamed.get_output()
        await task.once(lambda: streamed.all_messages_json().decode())
        await task.sleep(1)

    assert finished(shop, handler).state == "done"


@only_sqlite
def test_11_35_keep_steps_does_not_run_an_output_function_again(shop, ai):
    mails = []
    nonces = iter(range(9))

    def mail(text: str):
        mails.append(text)
        return "sent"

    agent = answering(ai, str, output_type=ai.library.TextOutput(mail))

    async def handler(_, task):
        output = (await agent.run("Go.")).output
        await task.once(str, next(nonces))
        await task.sleep(1)
        return output

    task = finished(shop, handler)
    task = run_request(shop, app_of(handler), shop.retry(task.task_id, keep_steps=True).task_id)
    assert (task.result, len(mails)) == ("sent", 1)


@dataclass(slots=True)
class Findings:
    sources: list
    count: int
    now: datetime


class ClassDefaults:
    count = 0

    def __init__(self, sources, **_):
        self.sources = sources


@pytest.mark.parametrize("kind", [Findings, SimpleNamespace, ClassDefaults, dict])
def test_11_35_a_replay_restores_what_tools_have_changed_in_deps(shop, ai, kind):
    agent = with_tools(ai, ai.agent(("add", {}), ("add", {}), ("approve", {})))

    @agent.tool
    def add(context: ai.library.RunContext) -> str:
        ai.events.append("add")
        if kind is dict:
            context.deps["sources"].append({"page": context.deps["count"]})
            context.deps["count"] += 1
        else:
            context.deps.sources.append({"page": context.deps.count})
            context.deps.count += 1
        return "added"

    async def handler(_, task):
        deps = kind(sources=[], count=0, now=None if kind is dict else datetime.now(UTC))
        await agent.run("Go.", deps=deps)
        return [deps["sources"], deps["count"]] if kind is dict else [deps.sources, deps.count]

    task = finished(shop, handler)
    assert (task.result, ai.events.count("add")) == ([[{"page": 0}, {"page": 1}], 2], 2)


@pytest.mark.slow
@only_sqlite
@pytest.mark.parametrize("is_attribute", [False, True])
def test_11_35_a_retry_repeats_only_the_tool_whose_change_to_deps_was_lost(shop, ai, is_attribute):
    """Neither a set nor a new secret is stored."""
    agent = with_tools(ai, ai.agent(("add", {}), ("mail", {}), ("approve", {})))
    faults = ["tea"]

    @agent.tool
    def add(context: ai.library.RunContext) -> str:
        ai.events.append("add")
        if is_attribute:
            context.deps.token += "".join(faults)
        else:
            context.deps.update(faults)
        return "added"

    async def handler(_, task):
        return (await agent.run("Go.", deps=SimpleNamespace(token="") if is_attribute else set())).output

    task = finished(shop, handler)
    assert ("the tool 'add', changed" in task.reason, shop.questions()) == (True, [])
    faults.clear()
    task = run_request(shop, app_of(handler), shop.retry(task.task_id).task_id, answers={"boss": "yes"})
    assert (task.result, ai.events.count("add"), ai.events.count("mail")) == ("Done.", 2, 1)


@pytest.mark.slow
@only_sqlite
def test_11_35_an_agent_that_makes_progress_between_rejections_goes_on(shop, ai):
    from pydantic_ai.models.function import FunctionModel

    from recovery.integrations.pydantic_ai import Durable

    parts = [*map(ai.library.ToolCallPart, ["mail", "unknown"] * 4), ai.library.TextPart("Done.")]
    model = FunctionModel(lambda *_: ai.library.ModelResponse([parts.pop(0)]))
    agent = with_tools(ai, ai.library.Agent(model, name="support", capabilities=[Durable()], retries=0))

    async def handler(_, task):
        return (await agent.run("Go.")).output

    assert (finished(shop, handler, max_attempts=2).result, ai.events) == ("Done.", ["mail"] * 4)


def passing(ai, name, given_as):
    """Return the options of a run whose subject is not in its prompt."""
    from tests.worker.workflows.replayed_agents import Row

    def history(part):
        return [ai.library.ModelRequest([part]), ai.library.ModelResponse([ai.library.TextPart("Hello.")])]

    customer = Customer(name, client=object())
    row = Row(id=ord(name[0]), text=os.urandom(4).hex())
    make_transient_to_detached(row)
    return {
        "deps": {"deps": name},
        "field": {"deps": customer},
        "nested": {"deps": {"orders": [(Customer("shop", client=customer),)]}},
        "row": {"deps": Customer("shop", client=row)},
        "deps beside a history": {"deps": name, "message_history": history(ai.library.UserPromptPart("Hi."))},
        "history": {"message_history": history(ai.library.UserPromptPart(f"I am {name}."))},
        "system prompt": {"message_history": history(ai.library.SystemPromptPart(f"Serve {name}."))},
        "instructions": {"instructions": f"Serve {name}."},
        "named instructions": {"instructions": ai.library.InstructionPart(f"Serve {name}.", name="customer")},
    }[given_as]


@pytest.mark.slow
@pytest.mark.parametrize(
    "given_as",
    [
        "deps", "field", "nested", "row", "deps beside a history", "history", "system prompt", "instructions",
        "named instructions",
    ],
)  # fmt: skip
def test_11_35_a_wait_in_a_loop_never_gives_a_run_anothers_output(shop, ai, given_as):
    agent = ai.agent()
    customers = ["ada", "bob"]
    offers = []

    async def handler(_, task):
        for name in list(customers):
            await agent.run("Write the offer.", **passing(ai, name, given_as))
            offers.append(name)
            customers[:] = ["bob"]
            await task.named(name).sleep(5)

    task = finished(shop, handler)
    assert (task.state, offers, "--keep-steps" in task.reason) == ("failed", ["ada"], True)
    task = run_request(shop, app_of(handler), shop.retry(task.task_id, keep_steps=True).task_id)
    assert (task.state, len(ai.events)) == ("done", 1)


@pytest.mark.slow
@only_sqlite
@pytest.mark.parametrize("given_as", ["field", "row", "history", "instructions"])
@pytest.mark.parametrize(
    ("first", "replay", "state"),
    [
        ("ada bob", "ada bob cy", "done"),
        ("ada bob", "bob cy", "failed"),
        ("ada bob", "bob", "failed"),
        ("ada", "bob cy", "failed"),
    ],
)
def test_11_35_runs_with_one_prompt_never_swap_their_outputs(shop, ai, given_as, first, replay, state):
    agent = ai.agent()
    customers = [first.split(), replay.split()]

    async def offers(_, task):
        for name in customers.pop(0):
            await agent.run("Write the offer.", **passing(ai, name, given_as))
        await task.named("pause").sleep(5)

    task = finished(shop, offers)
    assert (task.state, "differs from its stored one" in str(task.reason)) == (state, state == "failed")


@pytest.mark.slow
@only_sqlite
def test_11_35_a_conversation_goes_on_although_clients_times_and_the_agents_own_instructions_vary(shop, ai, caplog):
    from recovery.integrations.pydantic_ai import Durable

    async def chat(_, task):
        release = os.urandom(4).hex()
        agent = ai.library.Agent(ai.model(), name="support", instructions=release, capabilities=[Durable()])
        agent.instructions(lambda: release)
        agent.system_prompt(lambda: release)
        deps = {"now": datetime.now(UTC), "session": Session(), "claim": current_claim(), "helper": agent}
        deps["all"] = deps
        history = []
        for prompt in ("Hi", "yes", "yes"):
            history = (await agent.run(prompt, deps=deps, message_history=history)).all_messages()
            await task.sleep(5)

    assert (finished(shop, chat).state, len(ai.events), shop.overview().attention) == ("done", 3, ())
    assert "Warning" not in caplog.text


@only_sqlite
@pytest.mark.parametrize("kind", [Customer, SimpleNamespace, lambda name, client: [client]])
def test_11_35_runs_that_differ_only_in_objects_that_are_not_compared_get_a_warning(shop, ai, caplog, kind):
    agent = ai.agent()

    async def offers(_, task):
        for name in ("ada", "bob"):
            await agent.run("Write the offer.", deps=kind(name=name, client=object()))

    assert finished(shop, offers).state == "done"
    assert ("could swap their outputs" in caplog.text) == (kind not in (Customer, SimpleNamespace))


@only_sqlite
def test_11_35_a_history_may_have_a_url_that_is_signed_anew(shop, ai):
    agent = ai.agent()

    async def chat(_, task):
        first = await agent.run(["Look.", ai.library.ImageUrl(f"https://example.com/a.png?{os.urandom(4).hex()}")])
        await agent.run("Go on.", message_history=first.all_messages())
        await task.sleep(5)

    assert (finished(shop, chat).state, len(ai.events)) == ("done", 2)


@only_sqlite
def test_11_35_deps_may_change_while_no_call_of_the_run_is_stored(shop, ai):
    def answer(prompt):
        if len(ai.events) == 1:
            raise ai.library.ModelHTTPError(429, "gpt")
        return prompt

    agent = answering(ai, answer)

    async def handler(_, task):
        return (await agent.run("Go.", deps={"balance": len(ai.events)})).output

    assert (finished(shop, handler).result, shop.overview().attention) == ("Go.", ())


@only_sqlite
@pytest.mark.parametrize(
    ("replayed", "reason"),
    [
        ({"customer": 7, "api_key": "second"}, None),
        ({"region": "eu", "customer": 7}, None),
        ({"customer": 8, "api_key": "first"}, "differs from its stored one in its deps.customer"),
    ],
)
def test_11_35_a_deploy_may_rotate_a_key_in_deps_and_change_their_fields(shop, ai, replayed, reason):
    agent = answering(ai, str)

    async def handler(_, task):
        values = replayed if ai.events else {"customer": 7, "api_key": "first"}
        await agent.run("Go.", deps=make_dataclass("Deps", values)(**values))
        return await task.ask("boss", "Done?")

    task = finished(shop, handler)
    assert task.result == "yes" if reason is None else reason in task.reason


class Subject:
    def __init__(self, name, **others):
        vars(self).update(others, name=name)


@only_sqlite
@pytest.mark.parametrize("is_same", [True, False])
@pytest.mark.parametrize("form", ["beside a client", "inside a dict"])
def test_11_35_deps_of_an_ordinary_class_are_compared(shop, ai, form, is_same):
    agent, runs = ai.agent(), iter(range(9))

    async def handler(_, task):
        run = next(runs)
        subject = Subject("ada" if is_same else f"customer {run}", token=f"t{run}", now=datetime.now(), _cache=run)
        if form == "beside a client":
            subject.client = object()
        await agent.run("Go.", deps={"subject": subject} if form == "inside a dict" else subject)
        await task.sleep(1)

    task = finished(shop, handler)
    assert task.state == "done" if is_same else ".name" in task.reason


@only_sqlite
@pytest.mark.parametrize("has_validator", [False, True])
def test_11_35_a_default_factory_gives_the_same_output_in_each_replay(shop, ai, caplog, has_validator):
    import pydantic

    @dataclass
    class Line:
        id: UUID = field(default_factory=uuid4)

    class Ticket(pydantic.BaseModel):
        lines: list[Line]
        at: datetime = pydantic.Field(default_factory=lambda: datetime.now(ZoneInfo("Europe/Berlin")))

    agent = answering(ai, lambda _: '{"lines": [{}, {}]}', output_type=ai.library.PromptedOutput(Ticket))
    if has_validator:
        agent.output_validator(lambda ticket: ticket)
    seen = []

    async def handler(_, task):
        seen.append(repr((await agent.run("Go.")).output))
        await task.sleep(1)
        await task.sleep(1)

    assert (finished(shop, handler).state, seen, "Warning" in caplog.text) == ("done", seen[:1] * 3, False)
