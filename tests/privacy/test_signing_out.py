"""Signing out ends a session from a sign-in link (clause 8.17)."""

import re

import pytest

from tests.plugins.service import ApiInThread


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
