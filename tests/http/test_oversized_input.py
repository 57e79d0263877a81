"""Valid input that is too deep or too long for Python's parsers is refused with its limit, by every reader."""

import json

import pytest

from tests.http.webhooks import github, post
from tests.plugins.commands import line, on_sqlite
from tests.plugins.garbage import reaches_recursion_limit
from tests.plugins.service import Visitor

pytestmark = [on_sqlite, reaches_recursion_limit]
VALUES = pytest.mark.parametrize(
    ("value", "limit"), [("[" * 100_000 + "]" * 100_000, "32 levels"), ("9" * 5_000, "1.8e308")], ids=["deep", "long"]
)


@VALUES
def test_2_4_the_service_and_the_page(api, queue, token, value, limit):
    body = f'{{"to": "default", "payload": {{"a": {value}}}}}'.encode()
    status, text, _ = api.page("/v1/tasks", body, Authorization=f"Bearer {token}")
    assert status == 400
    assert limit in text
    assert "limit" in json.loads(text)
    assert limit in post(api, github(queue), body)[1]["detail"]
    assert limit in queue.webhooks()[0].refused[0].reason
    visitor = Visitor(api, "visitor", sends_to=["default"])
    assert limit in visitor.post("/send", to="default", format="json", text=value).text
    assert value in visitor.html  # What was typed is not lost.


@pytest.mark.parametrize(
    ("body", "cause"), [(b'{"a":\n ,}', "line 2, column 2"), (b"[NaN]", "no NaN"), (b'"Gr\xfc\xdfe"', "UTF-8")]
)
def test_a_body_that_is_not_json_is_refused_with_the_cause(api, token, body, cause):
    status, text, _ = api.page("/v1/tasks", body, Authorization=f"Bearer {token}")
    assert status == 400
    assert cause in text


@VALUES
def test_2_4_the_commands(command, value, limit):
    payload = f'{{"a": {value}}}'
    (failed,) = command.send(line("a", deadline=1))
    (command.folder / "messages.jsonl").write_text(f'{{"payload": {payload}}}')
    for arguments in (
        ("send", "--as", "me", "messages.jsonl"),
        ("send", "--as", "me", "--payload", payload),
        ("schedule", "add", "a", "--as", "me", "--cron", "@daily", "--payload", payload),
        ("resolve", failed, "--result", value),
    ):
        ran = command.run(*arguments)
        assert ran.code > 0, arguments[:2]
        assert limit in ran.err, arguments[:2]
        assert len(ran.err) < 1_000, arguments[:2]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("text", "cause"),
    [
        ("a = " + "[" * 9_999 + "]" * 9_999, "32 levels"),
        ("[schedule.a]\npayload." + "a." * 1_999 + "a = 1", "32 levels"),
        ("a = " + "9" * 5_000, "1.8e308"),
        ("[schedule.a]\npayload = " + ("{" + "a." * 99 + "a = ") * 99 + "1" + "}" * 99, "32 levels"),
        ("[a]\r\nqueue =\xa0'a'", "U+00A0 NO-BREAK SPACE"),
        ("[a]\nqueue = \u201ca\u201d", "QUOTATION MARK"),
        ("```toml\n[a]\n```", "Markdown fence"),
        ("[a]\rslots = 2\r", "line endings"),
    ],
    ids=["deep", "dotted", "long", "inline", "space", "quotes", "fence", "cr"],
)
def test_a_teams_file_is_refused_with_the_cause(command, text, cause):
    (command.folder / "team.toml").write_text(text)
    ran = command.run("up", "team.toml")
    assert ran.code == 2
    assert cause in ran.err
    assert "Traceback" not in ran.err


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_a_token_file_from_windows(api, command, token, encoding):
    file = command.folder / "token"
    variables = {"RECOVERY_URL": api.url, "RECOVERY_TOKEN": "", "RECOVERY_TOKEN_FILE": str(file)}
    file.write_text(f"{token}\r\n", encoding)
    assert command.run("list", **variables).code == 0
    file.write_text(token * 100, encoding)
    assert "over 1024 bytes" in command.run("list", **variables).err
