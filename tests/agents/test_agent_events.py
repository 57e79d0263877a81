"""Whose fault it is when an agent has no answer, and what its reader makes of any output."""

import json
import random
import time

import pytest

from recovery.agents.coding import acp, codex_server
from recovery.agents.coding.agent import result_of
from recovery.agents.coding.failures import obstacle
from recovery.agents.coding.profiles import PROFILES, events
from tests.agents.agent_output import RECORDED
from tests.plugins.garbage import reaches_recursion_limit


def claude(**fields):
    """The last event of a turn that has failed."""
    return json.dumps({"type": "result", "subtype": "success", "is_error": True, **fields})


def error(message):
    """The same of codex and grok."""
    return json.dumps({"type": "error", "message": message})


def pause_for(name, output):
    """The pause that this output causes, or None."""
    return obstacle(name, PROFILES[name].read(events(output)), output)


FAILURES = [
    ("claude", claude(api_error_status=401), "not signed in"),
    ("claude", claude(api_error_status=403, api_error="request_forbidden"), "no access"),
    ("claude", claude(api_error_status=404), "model's name"),
    ("claude", claude(api_error_status=429), "limit"),
    ("claude", claude(api_error_status=529), "HTTP 529"),
    ("claude", claude(api_error="connection_failed"), "network"),
    ("claude", claude(api_error_status=400, result="Credit balance is too low"), "limit"),
    ("claude", "error: unknown option '--nonsense'", "arguments"),
    ("claude", claude(api_error_status=400, result="Context limit reached"), None),
    ("claude", claude(errors=["Reached maximum number of turns (1)"]) + "\na hook says: usage limit", None),
    ("claude", '{"type": "assistant", "message": "one\u2028usage limit"}', None),
    ("codex", error("Your workspace is out of credits."), "limit"),
    ("codex", '{"type": "turn.failed", "error": {"message": "You hit your spend cap."}}', "limit"),
    ("codex", error("Please log out and sign in again."), "not signed in"),
    ("codex", error("unexpected status 503 Service Unavailable: nope"), "HTTP 503"),
    ("codex", "Error: required MCP servers failed to initialize: recovery", "MCP server"),
    ("codex", error("429 Too Many Requests") + "\n" + error("The input is too long."), None),
    ("codex", error("rate limit exceeded: Please try again in 1s."), "limit"),
    ("codex", error("stream disconnected before completion: stream closed before response.completed"), "network"),
    ("codex", error("stream disconnected before completion: Incomplete response, reason: content_filter"), None),
    ("codex", error("The requested model 'x' does not exist."), "model's name"),
    ("codex", error("The 'x' model is not supported when using Codex with a ChatGPT account."), "model's name"),
    ("codex", error("To use Codex with your ChatGPT plan, upgrade to Plus"), "plan"),
    ("codex", error("Missing environment variable: `OPENAI_API_KEY`."), "has no key"),
    ("grok", error("API error (status 402 Payment Required): nope"), "limit"),
    ("grok", error("API error (status 403 Forbidden): You have run out of credits"), "limit"),
    ("grok", error("API error (status 403 Forbidden): spending limit"), "limit"),
    ("grok", error("reqwest error stream: error sending request for url"), "network"),
    ("grok", error("API error (status 400 Bad Request): nope"), None),
]
LIMIT = '{"type": "rate_limit_event", "rate_limit_info": {"status": "%s", "resetsAt": %f}}\n'


@pytest.mark.parametrize(("name", "output", "words"), FAILURES)
def test_only_what_stops_every_task_causes_a_pause(name, output, words):
    """The reason says what it is."""
    pause = pause_for(name, output)
    assert pause is None if words is None else words in str(pause)


@pytest.mark.parametrize(
    ("message", "words"),
    [
        ("You've hit your session limit · resets 3:45pm", "limit"),
        ("You've hit your Opus limit · resets 3:45pm", "limit"),
        ("You've hit your monthly spend limit", "limit"),
        ("Login expired · Please run /login", "not signed in"),
    ],
)
def test_15_3_the_limits_of_claude_behind_acp(message, words):
    """Its adapter passes on no HTTP status."""
    output = error(f"Internal error: {message}")
    assert words in str(obstacle("adapter", acp.PROFILE.read(events(output)), output, acp.PROFILE))


@pytest.mark.parametrize(
    ("status", "reset_in", "seconds"),
    [("rejected", 9_000, 9_000), ("rejected", -5, 60), ("rejected", 1e12, 8 * 86_400), ("allowed", 9_000, None)],
)
def test_the_pause_lasts_until_the_limit_is_reset(status, reset_in, seconds):
    """Within reason, and only for a limit that was hit."""
    pause = pause_for("claude", LIMIT % (status, time.time() + reset_in) + claude(api_error_status=429))
    assert pause.seconds == (seconds and pytest.approx(seconds, rel=0.01))


def pause_for_type(info, message="No.", limits=()):
    log = [{"type": "turn.failed", "status": "failed", "error": {"message": message, "codexErrorInfo": info}}]
    profile = codex_server.profile([])
    return obstacle("codex", profile.read(log + [{"type": "limits", "limits": one} for one in limits]), "", profile)


def pause_for_type_behind_acp(info, message):
    failure = {"type": "error", "stage": "prompt", "message": "Internal error", "codex_error": info}
    log = [{"type": "model_failed"}, {"type": "text", "data": message}, failure]
    return obstacle("codex-acp", acp.PROFILE.read(log), "", acp.PROFILE)


@pytest.mark.parametrize("find_pause", [pause_for_type, pause_for_type_behind_acp])
@pytest.mark.parametrize(
    ("info", "message", "words"),
    [
        ("rateLimitExceeded", "No.", "limit"),
        ("projectSpendLimitExceeded", "No.", "limit"),
        ("gatewaySpendLimitExceeded", "No.", "limit"),
        ("unauthorized", "No.", "not signed in"),
        ("modelNotFound", "No.", "model's name"),
        ("serverOverloaded", "No.", "no answer"),
        ({"httpConnectionFailed": {"httpStatusCode": None}}, "No.", "network"),
        ({"responseTooManyFailedAttempts": {"httpStatusCode": 429}}, "No.", "limit"),
        ({"httpConnectionFailed": {"httpStatusCode": 413}}, "No.", None),
        ("other", "stream disconnected before completion: stream closed before response.completed", "network"),
        ("other", "Missing environment variable: `KEY`.", "has no key"),
        ("contextWindowExceeded", "This is over your usage limit.", None),
        ([{}], "No.", None),
    ],
)
def test_15_13_the_type_of_an_error_decides(find_pause, info, message, words):
    pause = find_pause(info, message)
    assert pause is None if words is None else words in str(pause)


@pytest.mark.parametrize(
    ("info", "used", "seconds"),
    [
        ("usageLimitExceeded", (100, 40), 9_000),
        ("usageLimitExceeded", (100, 100), 90_000),
        ("usageLimitExceeded", (40, 40), None),
        ("rateLimitExceeded", (100, 100), None),
    ],
)
def test_15_13_only_a_window_that_is_used_up_sets_the_pause(info, used, seconds):
    primary = {"usedPercent": used[0], "resetsAt": time.time() + 9_000}
    secondary = {"usedPercent": used[1], "resetsAt": time.time() + 90_000}
    pause = pause_for_type(info, limits=[{"primary": primary, "secondary": secondary}, {"primary": None}])
    assert pause.seconds == (seconds and pytest.approx(seconds, rel=0.01))


ODD = [None, True, -1, 1e999, float("nan"), 10**400, "", "--flag", "\ud83d", "\0", [], [[]], [None], {}, {"type": []}]


def damaged(value, chance):
    """A JSON value with some of its parts replaced."""
    if chance.random() < 0.15:
        return chance.choice(ODD)
    if isinstance(value, dict):
        return {name: damaged(part, chance) for name, part in value.items()}
    return [damaged(part, chance) for part in value] if isinstance(value, list) else value


@pytest.mark.slow
@reaches_recursion_limit
def test_any_output_gives_a_report_that_can_be_stored():
    """Events with wrong types in any place, cut off, between random bytes."""
    chance = random.Random(1)
    texts = [text for text, _ in RECORDED.values()] + [output for _, output, _ in FAILURES] + [LIMIT % ("rejected", 1)]
    samples = events("\n".join(texts))
    samples += [{"type": "result", "permission_denials": [{"tool_name": "Bash"}]}]
    samples += [{"type": "system", "subtype": "init", "mcp_servers": [{"name": "recovery", "status": "failed"}]}]
    failure = {"message": "No.", "codexErrorInfo": {"httpConnectionFailed": {"httpStatusCode": 503}}}
    samples += [{"type": "turn.failed", "status": "failed", "error": failure}]
    samples += [{"type": "turn.failed", "status": "failed", "error": {"codexErrorInfo": "usageLimitExceeded"}}]
    samples += [{"type": "model_failed"}, {"type": "error", "code": -32603, "codex_error": failure["codexErrorInfo"]}]
    samples += [{"type": "limits", "limits": {"limitId": "codex", "primary": {"usedPercent": 100, "resetsAt": 1}}}]
    for _ in range(500):
        lines = [json.dumps(damaged(event, chance)).encode() for event in chance.sample(samples, 8)]
        lines += [b"{" + chance.randbytes(20), lines[0][: chance.randrange(40)], b'{"a":' + b"[" * 2_000]
        output = b"\n".join(chance.sample(lines, 9)).decode(errors="replace")
        for name, profile in {**PROFILES, "codex-server": codex_server.profile([]), "acp": acp.PROFILE}.items():
            report = profile.read(events(output))
            assert json.dumps([result_of(report), report.error], allow_nan=False, ensure_ascii=False).encode()
            assert report.session is None or report.session.isalnum()
            pause = obstacle(name, report, output, profile)
            assert pause is None or str(pause).startswith(name)


@pytest.mark.parametrize("name", PROFILES)
def test_any_answer_arrives_unchanged(name):
    """Also with characters that Python takes for line breaks."""
    chance = random.Random(2)
    for _ in range(100):
        text = "".join(chance.choices('a{}"\\ \n\r\x0b\x0c\x1c\x85\u2028\u2029\ufeff好🙂', k=12))
        output = RECORDED[name][0].replace("done", json.dumps(text, ensure_ascii=False)[1:-1])
        assert PROFILES[name].read(events(output)).answer == f"all {text}"
