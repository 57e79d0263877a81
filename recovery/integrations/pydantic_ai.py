"""Makes a pydantic-ai agent durable: each of its model calls and tool calls becomes a step (clause 11.35)."""

from __future__ import annotations

import hashlib
import json
from collections import Counter, defaultdict
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from decimal import Decimal
from typing import Any, Final, Literal
from weakref import WeakKeyDictionary

from recovery import handlers
from recovery.errors import Misconfigured
from recovery.storage.log import warn_once

try:
    from pydantic_ai import (
        AgentRunResult,
        ModelAPIError,
        ModelResponse,
        RunContext,
        UnexpectedModelBehavior,
        durable_exec,
    )
    from pydantic_ai.agent import AbstractAgent
    from pydantic_ai.durable_exec import DurableOperationId, JournalCallableOperationBackend
except ImportError as error:
    raise ImportError("Durable needs pydantic-ai 2.85 or later: pip install -U pydantic-ai-slim") from error

__all__ = ["TAKES_STEPS", "Durable"]
METADATA_KEY: Final = "recovery"
TAKES_STEPS: Final = {METADATA_KEY: False}
"""The `metadata` of an async tool that takes steps itself. Its other code runs again in each replay."""
NOT_MARKED: Final = (
    "A tool tried to take a step, but is a step itself. Make it async, and mark it with metadata=TAKES_STEPS from "
    "recovery.integrations.pydantic_ai. If it belongs to an agent that another tool runs, mark that tool too."
)
NO_PRICE: Final = (
    "The price of the model {model!r} is not known, so budgets do not count its calls. Update genai-prices, or limit "
    "the run with pydantic-ai's usage_limits."
)
OTHER_PROMPT: Final = "The agent's prompt differs from that of its stored run"
PROMPT_REMEDY: Final = (
    "Code between steps runs again, so read what can vary, such as the time or a list of rows, with task.once. If a "
    "deploy has reworded the prompt, restore it and retry. To begin anew, use `recovery retry --from-start`."
)
SAME_PROMPT: Final = (
    "The agent {name!r} runs several times with the same prompt, so a replay tells those runs apart only by their "
    "order. Name the subject in the prompt, or loop over a list from task.once."
)
TOOL_CHANGED: Final = "A stored tool call no longer fits the agent's tools"
OUTPUT_REPEATED: Final = (
    "The output function {name} runs again in each replay. If it has a side effect, make it async, and put that effect "
    "in current_steps().once."
)
LABEL_BYTES_MAX: Final = 50
"""A step's name has room for two labels, a hash and three numbers."""
REJECTED: Final = " was rejected"


@dataclass
class _Ledger:
    """What the agents have done in one run of a handler."""

    run_counts: Counter[str] = field(default_factory=Counter)
    reported_usd: Decimal = Decimal()


@dataclass(eq=False)
class _AgentRun:
    """Names the steps of one run of an agent, as in "support 3fa2c1d0 1: tool mail 2.1". Never change these names."""

    agent_name: str
    context: RunContext[Any]
    name: str = ""
    stored_names: list[str] = field(default_factory=list)
    stored_tools: defaultdict[int, set[str]] = field(default_factory=lambda: defaultdict(set))
    """The names of the stored tool calls that have not been replayed, by turn."""
    rejections: set[str] = field(default_factory=set)
    turn: int = 0
    counts: Counter[tuple[int, str]] = field(default_factory=Counter)
    is_replaying: bool = False
    """Whether the last model response came from a stored step."""
    has_effect: bool = False
    """Whether a tool has succeeded in this turn."""
    has_unstored_error: bool = False

    def model_step(self) -> str:
        """Return the name of the current turn's model call."""
        return f"{self.name}: model call {self.turn}"

    def next_step(self, operation_id: DurableOperationId, operation_name: str) -> str:
        """Return the name of the next step. A rejected turn is skipped, so that the model is asked again."""
        if isinstance(operation_id, durable_exec.ModelRequestId):
            self._check_tools_of_turn()
            self.has_effect = False
            self.turn += 1
            while self._is_asked_again():
                self.turn += 1
            return self.model_step()
        label = _shortened(_label(operation_id, operation_name))
        self.counts[self.turn, label] += 1
        name = f"{self.name}: {label} {self.turn}.{self.counts[self.turn, label]}"
        self.stored_tools[self.turn].discard(name)
        return name

    def load(self, names: list[str]) -> None:
        """Take note of the stored steps that lie ahead."""
        self.stored_names = names
        self.rejections = {name for name in names if name.endswith(REJECTED)}
        for name in names:
            if name.startswith(f"{self.name}: tool "):
                self.stored_tools[int(name.rpartition(" ")[2].partition(".")[0])].add(name)

    def _is_asked_again(self) -> bool:
        """Whether this turn was rejected and ended its attempt. If the handler went on, a replay must too."""
        if (marker := self.model_step() + REJECTED) not in self.rejections:
            return False
        later = self.stored_names[self.stored_names.index(marker) + 1 :]
        return not later or later[0] == f"{self.name}: model call {self.turn + 1}"

    def _check_tools_of_turn(self) -> None:
        """Fail if a stored tool call was not replayed. The model would be told that it never ran."""
        for name in sorted(self.stored_tools[self.turn]):
            _fail(TOOL_CHANGED, f"{name!r}. Restore that tool's name and parameters, and retry.")


_ledgers: Final[WeakKeyDictionary[object, _Ledger]] = WeakKeyDictionary()


class Durable(durable_exec.BaseDurabilityCapability[Any]):
    """The capability that lets an agent continue after a crash or a wait: `Agent(name=..., capabilities=[Durable()])`.

    In a task, each model call and each tool call is stored as a step, and a model call's cost counts against the
    request's budget. The task's handler must take `task`. Outside a task, the agent runs as usual.

    To run the agent with other `Model` objects than its own, register them: `Durable(models={"cheap": model})`.
    """

    engine_spec = durable_exec.DurabilityEngineSpec(
        engine_name="recovery",
        durable_unit_noun="step",
        durable_container_noun="task",
        codec=durable_exec.JSON_CODEC,
        serialization_failure=lambda error: handlers.Permanent(str(error)),
        unsupported_runtime_toolset_kinds=frozenset({"function", "mcp", "dynamic"}),  # Their calls would be no steps.
        journal_discovery=False,  # Otherwise, each turn would store the descriptions of all MCP tools.
        sequential_tools_in_durable_context=True,
        steps_identified_by_start_order=True,
        control_flow_error_types=(handlers.Suspended,),
        tool_config_key=METADATA_KEY,
    )

    @property
    def in_durable_context(self) -> bool:
        """Whether the agent is running in a task."""
        return handlers.current.get() is not None

    def get_durable_operation_backend(self) -> JournalCallableOperationBackend[object]:
        """Return the object through which pydantic-ai runs the steps."""
        return _StepBackend(self.name)

    async def wrap_run(self, ctx: RunContext[Any], *, handler: Any) -> AgentRunResult[Any]:
        """Run the agent. In a task that cannot take steps, fail that task before the first model call."""
        if not self.in_durable_context:
            return await super().wrap_run(ctx, handler=handler)
        try:
            steps = handlers.current_steps()
        except Misconfigured as error:
            raise handlers.Failed(f"A durable agent needs steps. {error}", retryable=False) from None
        if handlers.inside_step.get() is not None:
            return await super().wrap_run(ctx, handler=handler)
        run = _AgentRun(self.name, ctx)
        _agent_runs().append(run)
        try:
            await _begin(run)
            try:
                return await super().wrap_run(ctx, handler=handler)
            except Exception as error:
                if run.has_unstored_error:  # A handler that caught it would take a path that no replay could follow.
                    steps._run.replay.fail(error)
                if run.has_effect or not isinstance(error, UnexpectedModelBehavior):
                    raise
                rejection = error
            # Otherwise every attempt would replay the same unusable response.
            await steps.named(name := run.model_step() + REJECTED).once(_mark, name)
            raise rejection
        finally:
            _agent_runs().remove(run)

    async def after_tool_execute(self, ctx: RunContext[Any], *, result: Any, **_: Any) -> Any:
        """Note that this turn must not be taken again."""
        for run in _current_run():
            run.has_effect = True
        return result

    async def wrap_output_process(self, ctx: RunContext[Any], *, output_context: Any, output: Any, handler: Any) -> Any:
        """Warn if an output function, which is not a step, is about to run for a stored response."""
        if output_context.has_function and any(run.is_replaying for run in _current_run()):
            warn_once(OUTPUT_REPEATED.format(name=output_context.function_name or f"of {self.name!r}"))
        return await super().wrap_output_process(ctx, output_context=output_context, output=output, handler=handler)


async def _begin(run: _AgentRun) -> None:
    """Find an agent's stored run by its prompt, or begin a new one. Fail rather than mix up two runs."""
    steps = handlers.current_steps()
    prompt = run.context.prompt or ()
    parts = [prompt] if isinstance(prompt, str) else prompt
    digest = hashlib.sha256(b"\0".join(map(_content_of, parts))).hexdigest()[:8]
    agent = _shortened(run.agent_name)
    counts = _ledger().run_counts
    counts[f"{agent} {digest}"] += 1
    run.name = f"{agent} {digest} {counts[f'{agent} {digest}']}"
    if counts[f"{agent} {digest}"] > 1 and (run.context.deps is not None or run.context.messages):
        warn_once(SAME_PROMPT.format(name=run.agent_name))
    run.load(await steps._names_ahead())
    starts = {name for name in run.stored_names if name.endswith(": start") and name.rsplit(" ", 3)[0] == agent}
    if starts and f"{run.name}: start" not in starts:
        _fail(OTHER_PROMPT, PROMPT_REMEDY)
    await steps.named(f"{run.name}: start").once(_mark, run.name)


def _content_of(part: object) -> bytes:
    """Return what identifies a part of a prompt. The query of a URL is left out, because it may be a signature."""
    if isinstance(data := getattr(part, "data", None), bytes):
        return data
    text = part if isinstance(part, str) else str(getattr(part, "url", "")).partition("?")[0]
    return text.encode(errors="backslashreplace")


def _fail(summary: str, details: str) -> None:
    """Fail the task permanently, in a way that neither the agent nor the handler can catch."""
    replay = handlers.current_steps()._run.replay
    replay.fail(handlers.Failed(summary, details, retryable=False))


async def _mark(_name: str) -> None:
    """Do nothing. A step with this function only records that it was reached."""


def _agent_runs() -> list[_AgentRun]:
    runs: list[_AgentRun] = handlers.current_steps()._run.replay.agent_runs
    return runs


def _current_run() -> list[_AgentRun]:
    """Return the innermost run in a list, which is empty outside a task and inside a step."""
    return _agent_runs()[-1:] if handlers.current.get() is not None and handlers.inside_step.get() is None else []


def _ledger() -> _Ledger:
    return _ledgers.setdefault(handlers.current_steps()._run.replay, _Ledger())


class _StepBackend(JournalCallableOperationBackend[object]):
    """Runs each operation of one agent as a named `once` step."""

    def __init__(self, agent_name: str) -> None:
        config = durable_exec.RoleBasedOperationConfig[object](
            model={}, event={}, capability={}, tool={}, resolve_tool=_tool_config
        )
        super().__init__(agent_name=agent_name, config=config)
        self._agent_name = agent_name

    async def execute(
        self, *, operation_id: DurableOperationId, name: str, body: Callable[[], Awaitable[object]], **_: Any
    ) -> object:
        if handlers.current.get() is None:
            return await body()
        is_model_call = isinstance(operation_id, durable_exec.ModelRequestId)
        if handlers.inside_step.get() is not None:  # The agent runs inside a step, which stores its outcome.
            return _with_cost(await body()) if is_model_call else await body()
        runs = (run for run in reversed(_agent_runs()) if run.agent_name == self._agent_name)
        if (run := next(runs, None)) is None:  # This is work before or after a run, such as closing a workspace.
            return await body()
        step_name = run.next_step(operation_id, name)
        run.is_replaying |= is_model_call
        errors: list[ModelAPIError] = []

        async def agent_step(_name: str) -> str | handlers.Unstored:
            handlers.inside_step.set(NOT_MARKED)
            if not is_model_call:
                return json.dumps(await _with_cost_of_helpers(body, run))  # As text, so that keys keep their order.
            run.is_replaying = False
            try:
                return json.dumps(_with_cost(await body()))
            except ModelAPIError as error:  # A fallback may still answer this turn.
                errors.append(error)
                return handlers.Unstored()

        stored = await handlers.current_steps().named(step_name).once(agent_step, step_name)
        run.has_unstored_error = bool(errors)
        if errors:
            run.turn -= 1
            raise errors[0]
        return json.loads(stored)


def _label(operation_id: DurableOperationId, name: str) -> str:
    """Shorten pydantic-ai's name of an operation."""
    match operation_id:
        case durable_exec.ToolsetCallToolId(toolset_kind="mcp", toolset_id=server):
            return f"tool of {server}"
        case durable_exec.ToolsetCallToolId():
            return f"tool {name.rpartition('.call_tool:')[2]}"
    return name.partition("__")[2]


def _shortened(label: str) -> str:
    return label.encode()[:LABEL_BYTES_MAX].decode(errors="ignore")


def _tool_config(_operation_id: DurableOperationId, tool: Any, _name: str) -> object | Literal[False]:
    """Return False for a tool that is not a step itself."""
    return False if tool and (tool.tool_def.metadata or {}).get(METADATA_KEY) is False else {}


def _with_cost(result: Any) -> Any:
    """Report what a model call has cost, and return its result."""
    response = durable_exec.JSON_CODEC.load(ModelResponse, result.get("response", result))
    try:
        _report(response.usage.cost or response.cost().total_price)
    except (LookupError, ValueError):  # The second means that the response has no usage, or names no model.
        if (claim := handlers.current_claim()) is not None and claim.budget_usd is not None:
            warn_once(NO_PRICE.format(model=response.model_name))
    return result


async def _with_cost_of_helpers(body: Callable[[], Awaitable[object]], run: _AgentRun) -> object:
    """Run a tool, and report what agents without `Durable` have added to the run's usage meanwhile."""
    unreported = (run.context.usage.cost or 0) - _ledger().reported_usd
    try:
        return await body()
    finally:
        _report(max(Decimal(), (run.context.usage.cost or 0) - _ledger().reported_usd - unreported))


def _report(usd: Decimal) -> None:
    if usd:
        handlers.report_cost(usd)
        _ledger().reported_usd += usd


def _is_durable(value: object) -> bool:
    is_agent = issubclass(type(value), AbstractAgent)
    return value is Durable or (is_agent and Durable.from_agent(value) is not None)  # type: ignore[arg-type]


handlers.step_takers.append(_is_durable)
