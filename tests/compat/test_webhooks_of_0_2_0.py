"""The service of 0.2.0 meets the webhooks of this release (14.21)."""

import hmac
import json

import pytest

from recovery import Queue
from tests.http.webhooks import PULL, github, post, standard, stripe
from tests.migrations.commands import released as released
from tests.plugins.service import Api, ApiInThread

pytestmark = pytest.mark.slow


def test_14_21_it_stores_nothing_for_a_webhook_that_it_would_misread(released):
    """Its other webhooks and its list keep working, and this release takes the redelivery."""
    with Queue.open(released.url) as queue, ApiInThread(released.url) as current:
        service, data = Api(released), json.dumps(PULL).encode()
        assert service.page(stripe(queue).path, data)[0] == 500
        for options in ({"key": "{action}"}, {"emit": "{action}"}):
            hook = github(queue, **options)
            signature = f"sha256={hmac.new(hook.secret.encode(), data, 'sha256').hexdigest()}"
            headers = {"X-GitHub-Delivery": "d-1", "X-GitHub-Event": "push", "X-Hub-Signature-256": signature}
            assert (service.page(hook.path, data, **headers)[0], queue.tasks()) == (500, [])
        assert current.page(hook.path, data, **headers)[0] == 202
        assert [post(service, plain, [1], "d-2")[0] for plain in (standard(queue), github(queue))] == [202, 202]
        github(queue, key="{action}")
        listed = released.start("webhook", "list", "--json")
        assert "github+key" in str(released.end(listed))
