"""Signing out ends a session, whether it began with a link or with a token (clause 8.17)."""

import re

import pytest

from tests.plugins.service import ApiInThread, Visitor


def sign_out(api, cookie):
    form = re.search('name="form" value="(.*?)"', api.page("/tasks", Cookie=cookie)[1])[1]
    assert api.page("/logout", f"form={form}", Cookie=cookie)[0] == 303


@pytest.mark.slow
def test_8_17_signing_out_ends_a_links_session_and_no_other(command):
    with ApiInThread(command.url) as api:
        cookies = [api.page(api.pages.link("boss"))[2]["set-cookie"].partition(";")[0] for _ in range(3)]
        cookies.append(f"recovery={api.queue.create_token('boss', operates=True)}")
        sign_out(api, cookies[0])
        assert api.page("/tasks", Cookie=cookies[0])[0] == 303
    with ApiInThread(command.url) as api:  # The service has restarted.
        sign_out(api, cookies[1])
        sign_out(api, cookies[3])
        assert [api.page("/tasks", Cookie=cookie)[0] for cookie in cookies] == [303, 303, 200, 200]


@pytest.mark.slow
def test_8_17_a_links_cookie_is_no_token_and_signing_out_revokes_the_links_token(database_url):
    with ApiInThread(database_url) as api, ApiInThread(database_url) as other:
        cookie = api.page(api.pages.link("boss"))[2]["set-cookie"].partition(";")[0]
        secret = cookie.removeprefix("recovery=").removesuffix(".link")
        assert api.call("GET", "/v1/tasks", token=secret)[0] == 401
        assert api.page("/login", f"token={secret}")[0] == 403
        cookie_of_last_release = f"recovery={api.queue.create_token('ada', operates=True)}.link"
        for signed_in in (cookie, cookie_of_last_release):
            sign_out(other, signed_in)
        assert api.queue.tokens() == []


def sign_in(api, token):
    return api.page("/login", f"token={token}")[2]["set-cookie"].partition(";")[0]


@pytest.mark.slow
def test_8_17_a_pasted_token_begins_a_session_that_every_process_knows(database_url):
    with ApiInThread(database_url) as api, ApiInThread(database_url) as other:
        token = api.queue.create_token("boss", operates=True)
        cookies = [sign_in(api, token), sign_in(api, token)]
        assert token not in cookies[0]
        sign_out(other, cookies[0])
        assert [api.page("/tasks", Cookie=cookie)[0] for cookie in cookies] == [303, 200]
        assert api.queue.tokens() == [api.queue.access(token)]


@pytest.mark.slow
def test_8_17_a_session_is_no_token_and_shares_the_rate_of_its_token(database_url):
    with ApiInThread(database_url) as api:
        token = api.queue.create_token("boss", sends_to=["mail"], rate="1/hour")
        cookie = sign_in(api, token)
        secret = cookie.removeprefix("recovery=").removesuffix(".link")
        assert api.call("GET", "/v1/tasks", token=secret)[0] == 401
        assert api.page("/login", f"token={secret}")[0] == 403
        assert Visitor(api, cookie=cookie).post("/send", to="mail", text="One.").status == 200
        assert Visitor(api, cookie=sign_in(api, token)).post("/send", to="mail", text="Two.").status == 429


def test_8_17_a_session_ends_with_its_token_or_its_time_and_is_then_deleted(queue, clock):
    def count_rows():
        with queue.engine.connect() as connection:
            return len(connection.execute(queue.settings.tables.tokens.select()).all())

    tokens = [queue.create_token("boss", operates=True, expires_in=seconds) for seconds in (None, 10, None)]
    sessions = [queue.runtime.begin_session(token) for token in tokens]
    with queue.engine.connect() as connection:  # As a token, a session looks expired.
        rows = connection.execute(queue.settings.tables.tokens.select()).all()
    assert [row.name for row in rows if row.expires_at is None or row.expires_at > clock.now] == ["boss"] * 3
    assert queue.revoke_tokens(queue.access(tokens[0]).token_id) == 1
    assert ([bool(queue.access(session)) for session in sessions], count_rows()) == ([False, True, True], 4)
    clock.advance(11)
    assert [bool(queue.access(session)) for session in sessions] == [False, False, True]
    clock.advance(12 * 3_600)
    assert queue.access(sessions[2]) is None
    queue.runtime.begin_session(tokens[2])
    assert count_rows() == 3
    assert (queue.revoke_tokens("boss"), count_rows()) == (2, 0)
