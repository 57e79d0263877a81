"""Parse the JSON events that coding agents print.

Event formats change between agent versions, so the type of every field is checked before use.
"""

from __future__ import annotations

import json
import os
import re
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from http import HTTPStatus
from itertools import dropwhile, groupby
from pathlib import Path
from typing import Any, Final

Event = dict[str, Any]
SESSION: Final = re.compile(r"\w[\w.:-]{0,199}", re.ASCII)
"""Matches a valid session id. The pattern is strict because the id is inserted into a command line."""
HTTP_STATUS: Final = re.compile(r"(?:unexpected status|last status:|API error \(status|API Error:) ([45][0-9][0-9])\b")
NUMBER_MAX: Final = 2**50
NOT_STARTED: Final = "not_started"
"""The `error_code` for an agent that failed before it received the prompt."""
TASK_REFUSED: Final = "task_refused"
"""The `error_code` for errors that the task itself caused, such as exceeding the context window.

Such an error always counts against the task, regardless of its message.
"""
STOP_REASONS: Final = ("end_turn", "max_tokens", "max_turn_requests", "refusal", "cancelled")
"""The known reasons for a turn to end, in the Agent Client Protocol and in Grok's events."""
CLAUDE_COMPLETE_ENDINGS: Final = ("", "completed", "stop_hook_prevented")
"""The values of `terminal_reason` with which Claude Code has given its final answer. A `Stop` hook runs after that."""
GROK_NO_SESSION: Final = ("Not signed in", "Couldn't start session", "Couldn't initialize", "Couldn't create session")
CODEX_ERRORS: Final = {
    "usage_limit_reached": (
        "usageLimitExceeded", "apiKeySpendLimitExceeded", "projectSpendLimitExceeded", "organizationSpendLimitExceeded",
        "gatewaySpendLimitExceeded",
    ),
    "rate_limited": ("rateLimitExceeded",),
    "not_signed_in": ("unauthorized",),
    "model_not_found": ("modelNotFound",),
    "connection_failed": (
        "serverOverloaded", "internalServerError", "flexUnavailable", "policyCapacityUnavailable",
        "httpConnectionFailed", "responseStreamConnectionFailed", "responseStreamDisconnected",
        "responseTooManyFailedAttempts",
    ),
    TASK_REFUSED: (
        "contextWindowExceeded", "sessionBudgetExceeded", "cyberPolicy", "bioPolicy", "misalignmentPolicyViolation",
        "tooManyDenials", "inferenceHookDenied",
    ),
}  # fmt: skip
"""Maps each `error_code` to the corresponding values of Codex's `codexErrorInfo` field."""
ACP_QUOTA_EXCEEDED: Final = -32003
"""The Agent Client Protocol's error code for an account that has reached a limit."""
TOKEN_COUNTS: Final = ("input_tokens", "cache_read_input_tokens", "cache_creation_input_tokens", "output_tokens")
"""The usage fields that add up to the token total.

The cache fields are needed because Claude Code and Grok exclude cached tokens from `input_tokens`.
"""


@dataclass(frozen=True, slots=True)
class Report:
    """The outcome of running a coding agent on one prompt, parsed from the JSON events that it printed.

    - `answer`: the agent's final message, or None if the run did not succeed.
    - `status`, `error_code`: the HTTP status and the error code, if a request to the model failed.
    - `began`: whether the agent may have done any work. It is False only if the events show that it did nothing.
    - `cost_usd`: the total cost of the agent's session, including earlier runs.
    - `run_cost_usd`: the cost of this run alone, if the agent reports it.
    - `has_ending`: whether the agent printed the event that marks the end of its response.
    - `unknown_ending`: the stop reason in that event, if this release does not recognize it.
    """

    answer: str | None
    session: str | None
    tokens: int | None = None
    cost_usd: float | None = None
    error: str = ""
    status: int | None = None
    error_code: str = ""
    resets_at: float | None = None
    began: bool = True
    denied_tools: tuple[str, ...] = ()
    lacks_our_tools: bool = False
    run_cost_usd: float | None = None
    has_reached_budget: bool = False
    has_ending: bool = True
    unknown_ending: str = ""


def events(text: str) -> list[Event]:
    """Parse an agent's output into JSON events, skipping the lines that are not JSON objects."""
    log = []
    for line in text.split("\n"):  # `splitlines` also splits at characters that JSON allows inside a string.
        if line.startswith("{"):
            with suppress(ValueError, RecursionError):  # The agent may have been killed in the middle of a line.
                log.append(json.loads(line, strict=False))
    return log


def read_claude(log: Sequence[Event]) -> Report:
    """Parse Claude Code's JSON output into a `Report`."""
    # The last `result` event determines the outcome. Either its `is_error` flag or its subtype can indicate failure.
    end = _last(log, "result")
    subtype = _text(end.get("subtype", "success"))
    claims_success = bool(end) and not end.get("is_error") and not subtype.startswith("error")
    unknown = _unknown_ending(subtype, ("success",)) if claims_success else ""
    is_done = claims_success and not unknown
    limit = _object(_last(log, "rate_limit_event").get("rate_limit_info"))
    start = next((event for event in _of_type(log, "system") if event.get("subtype") == "init"), {})
    servers = [(server.get("name"), server.get("status")) for server in map(_object, _list(start.get("mcp_servers")))]
    denials = [denial for event in _of_type(log, "result") for denial in _list(event.get("permission_denials"))]
    report = Report(
        _text(end.get("result")) if is_done else None,
        _session(log, "session_id"),
        tokens(end.get("usage")),
        _number(end.get("total_cost_usd")),
        error="" if is_done else last_error(log),
        status=int(_number(end.get("api_error_status")) or 0) or None,
        error_code=_text(end.get("api_error")),
        resets_at=_number(limit.get("resetsAt")) if limit.get("status") == "rejected" else None,
        began=not end
        or any(not (event.get("error") or event.get("api_error")) for event in _of_type(log, "assistant", "user")),
        denied_tools=tuple(sorted({_text(_object(denial).get("tool_name")) for denial in denials} - {""})),
        lacks_our_tools=("recovery", "failed") in servers,
        run_cost_usd=_cost_of_results(_of_type(log, "result")),
        has_reached_budget=end.get("subtype") == "error_max_budget_usd",
        has_ending=bool(end),
        unknown_ending=unknown,
    )
    # Claude Code also reports success if a hook has blocked its prompt, or stopped it halfway.
    ending = _text(_object(end.get("prompt_ending")).get("kind") or end.get("terminal_reason"))
    if is_done and ending not in CLAUDE_COMPLETE_ENDINGS:
        error = f"Its turn ended early, with {ending[:40]!r}. Check its hooks, and that a worktree has their scripts."
        return replace(report, answer=None, error=error, error_code=TASK_REFUSED)
    return report


def _cost_of_results(results: Sequence[Event]) -> float | None:
    usages = [result.get("model_usage_since_last_result") for result in results]
    costs = [_number(_object(model).get("costUSD")) for usage in usages for model in _object(usage).values()]
    return round(sum(filter(None, costs)), 9) if costs and None not in costs else None


def saved_cost_of_claude(session: str) -> float | None:
    """Return the total cost that Claude Code saved in a session's file, or None if there is none.

    After SIGTERM, Claude Code does not print the cost, but still saves it.
    """
    home = Path(os.environ.get("CLAUDE_CONFIG_DIR") or os.path.expanduser("~/.claude"))  # noqa: PTH111 - never raises
    with suppress(OSError):
        for file in home.glob(f"projects/*/{session}.jsonl") if SESSION.fullmatch(session) else ():
            with file.open(errors="replace") as lines:
                states = events("".join(line for line in lines if '"cost-state"' in line))
            return _number(_last(states, "cost-state").get("totalCostUSD"))
    return None


def read_codex(log: Sequence[Event]) -> Report:
    """Parse the output of `codex exec --json` into a `Report`."""
    # Codex reports the answer and the end of the turn in separate events.
    end = _last(log, "turn.completed", "turn.failed")
    session = _session(log, "thread_id")
    if end.get("type") != "turn.completed":
        began = any(_object(event["item"]).get("type") != "error" for event in log if "item" in event)
        # Codex reports a command only after starting it, so a command may have run unreported.
        was_cut_short = not end or end.get("status") == "interrupted"
        began |= was_cut_short and bool(_last(log, "turn.started"))
        error = last_error(log)
        return Report(None, session, error=error, status=_status(error), began=began, has_ending=bool(end))
    items = [_object(event.get("item")) for event in _of_type(log, "item.completed")]
    # Commentary may follow the answer.
    answers = [item for item in items if item.get("phase") == "final_answer"] or items
    return Report(_text(_last(answers, "agent_message").get("text")), session, tokens(end.get("usage")))


def read_codex_server(log: Sequence[Event]) -> Report:
    """Parse the JSON output of the `codex_client` script into a `Report`."""
    # They match the events of `codex exec`, but `turn.failed` also contains the turn's status and the server's error.
    report = read_codex(log)
    end = _last(log, "turn.failed")
    ending = _text(end.get("status"))
    status, code = _read_codex_error(_object(end.get("error")).get("codexErrorInfo"))
    if _last(log, "error").get("stage") == "start":
        code = NOT_STARTED
    return replace(
        report,
        status=status or report.status,
        error_code=code or ending,
        resets_at=_codex_reset_time(log) if code == "usage_limit_reached" else None,
        denied_tools=_denied_kinds(log),
        unknown_ending=_unknown_ending(ending, ("failed", "interrupted")) if end else "",
    )


def _read_codex_error(info: object) -> tuple[int | None, str]:
    """Return the HTTP error status and the `error_code` for a `codexErrorInfo`, with None and "" for what it lacks.

    The field is a name, such as `"modelNotFound"`, or an object whose only key is the name, such as
    `{"httpConnectionFailed": {"httpStatusCode": 402}}`.
    """
    kind, details = next(iter(_object(info).items()), (info, None))
    status = int(_number(_object(details).get("httpStatusCode")) or 0)
    if status >= HTTPStatus.BAD_REQUEST:
        return status, ""  # The connection worked, whatever the name says.
    return None, next((code for code, kinds in CODEX_ERRORS.items() if kind in kinds), "")


def _codex_reset_time(log: Sequence[Event]) -> float | None:
    """Return when a Codex account that has reached its usage limits can be used again, or None if unknown."""
    updates = [_object(event.get("limits")) for event in _of_type(log, "limits")]
    # An account has several limits, each with a short and a long window.
    windows = {
        (_text(limits.get("limitId")), name): window
        for limits in updates
        for name in ("primary", "secondary")
        if (window := _object(limits.get(name)))
    }
    full = [window for window in windows.values() if (_number(window.get("usedPercent")) or 0) >= 100]
    return max(filter(None, (_number(window.get("resetsAt")) for window in full)), default=None)


def read_grok(log: Sequence[Event]) -> Report:
    """Parse Grok's JSON output into a `Report`."""
    end = _last(log, "end")
    last = _last(log, "end", "error")
    # Grok 0.2 writes `EndTurn` instead of `end_turn`.
    stop_reason = re.sub("(?<=[a-z])(?=[A-Z])", "_", _text(end.get("stopReason"))).lower()
    if _last(log, "max_turns_reached"):
        stop_reason = "max_turn_requests"
    is_done = stop_reason == "end_turn"
    error = "" if is_done else last_error(log) or stop_reason
    # Grok 0.2 prints neither the `available_commands` event nor the commands that it runs.
    shows_all = bool(last and _last(log, "available_commands")) or error.startswith(GROK_NO_SESSION)
    return Report(
        _last_message(log) if is_done else None,
        _session(log, "sessionId"),
        tokens(last.get("usage")),
        error=error,
        status=_status(error),
        error_code=stop_reason,
        began=not shows_all or any(event.get("type") not in ("available_commands", "error") for event in log),
        run_cost_usd=_number(end.get("total_cost_usd", last.get("total_cost_usd"))),
        has_ending=bool(last),
        unknown_ending=_unknown_ending(stop_reason, STOP_REASONS) if end else "",
    )


def read_acp(log: Sequence[Event]) -> Report:
    """Parse the JSON output of the `acp_client` script into a `Report`."""
    end = _last(log, "end")
    failure = _last(log, "error")
    message = _last_message(log)
    stop_reason = _text(end.get("stop_reason"))
    has_model_failed = bool(_last(log, "model_failed"))
    error = _codex_acp_error_text(log) or last_error(log) or stop_reason
    status, code = _read_acp_error(failure)
    return Report(
        message if stop_reason == "end_turn" and not has_model_failed else None,
        _session(log, "session"),
        _acp_tokens(_object(end.get("usage"))),
        _number(_last(log, "cost").get("usd")),
        error=error,
        status=status or _status(error),
        error_code=NOT_STARTED if failure.get("stage") == "start" else code or stop_reason,
        began=failure.get("stage") not in ("start", "load"),  # An agent need not report its tool calls.
        denied_tools=_denied_kinds(log),
        lacks_our_tools=bool(end.get("lacks_our_tools")),
        has_ending=bool(end or failure),
        unknown_ending=_unknown_ending(stop_reason, STOP_REASONS) if end else "",
    )


def _read_acp_error(failure: Event) -> tuple[int | None, str]:
    """Return the HTTP error status and the `error_code` for an ACP agent's error, as `_read_codex_error` does."""
    if failure.get("needs_sign_in"):
        return HTTPStatus.UNAUTHORIZED, ""
    if failure.get("code") == ACP_QUOTA_EXCEEDED:  # With this code, codex-acp leaves out the `codexErrorInfo`.
        return None, "usage_limit_reached"
    return _read_codex_error(failure.get("codex_error"))


def _codex_acp_error_text(log: Sequence[Event]) -> str:
    """Return Codex's description of its error, which codex-acp sends as a message, or "" if there is none."""
    # Earlier messages are the model's own, and must not be mistaken for an error.
    since_failure = list(dropwhile(lambda event: event.get("type") != "model_failed", log))
    return _last_message(since_failure).strip()


def _acp_tokens(usage: Mapping[str, Any]) -> int | None:
    counts = [_number(usage.get(name)) for name in ("inputTokens", "outputTokens")]
    total = _number(usage.get("totalTokens")) if None in counts else sum(filter(None, counts))
    return tokens(usage) if total is None else int(total)  # A stored log may have the counts under other names.


def _denied_kinds(log: Sequence[Event]) -> tuple[str, ...]:
    return tuple(sorted({_text(event.get("kind")) for event in _of_type(log, "denied")}))


def _last_message(log: Sequence[Event]) -> str:
    """Return the agent's last non-blank message, assembled from its streamed chunks.

    A message ends at a tool call, or where the message id changes.
    """
    groups = groupby(_of_type(log, "text", "tool", "tool_call"), lambda event: (event["type"], event.get("message_id")))
    messages = ("".join(_text(event.get("data")) for event in pieces) for _, pieces in groups)
    return ("", *filter(str.strip, messages))[-1]


def last_error(log: Sequence[Event]) -> str:
    """Return the text of the last error in an agent's events, or "" if there is none."""
    event = _last(log, "error", "result", "turn.failed")
    texts = (event.get("message"), event.get("result"), _object(event.get("error")).get("message"))
    return "\n".join(filter(None, map(_text, (*texts, *_list(event.get("errors"))))))


def tokens(usage: Mapping[str, Any] | None) -> int | None:
    """Return how many input and output tokens a language model used in total, or None if `usage` is empty."""
    counts = _object(usage)
    return sum(int(_number(counts.get(name)) or 0) for name in TOKEN_COUNTS) if counts else None


def _unknown_ending(ending: str, valid_endings: Sequence[str]) -> str:
    return "" if ending in valid_endings else repr(ending[:40])


def _status(error: str) -> int | None:
    return int(match[1]) if (match := HTTP_STATUS.search(error)) else None


def _session(log: Sequence[Event], name: str) -> str | None:
    return next(filter(SESSION.fullmatch, (_text(event.get(name)) for event in log)), None)


def _of_type(log: Sequence[Event], *types: str) -> list[Event]:
    return [event for event in log if event.get("type") in types]


def _last(log: Sequence[Event], *types: str) -> Event:
    return ({}, *_of_type(log, *types))[-1]


def _object(value: object) -> Event:
    return value if isinstance(value, dict) else {}


def _list(value: object) -> list[object]:
    return value if isinstance(value, list) else []


def _text(value: object) -> str:
    """Return the value if it is a string, or "" otherwise.

    Invalid Unicode, such as an emoji that an agent cut in half, is replaced because it cannot be stored.
    """
    return re.sub("[\ud800-\udfff]", "\ufffd", value) if isinstance(value, str) else ""


def _number(value: object) -> float | None:
    return value if isinstance(value, int | float) and 0 <= value <= NUMBER_MAX else None
