"""Creates webhooks of each kind, and signs deliveries as their senders do."""

import hmac
import json
from datetime import UTC, datetime, timedelta

import standardwebhooks

PULL = {"action": "opened", "pull_request": {"number": 7, "title": "a+b & 100% Grüße\0", "labels": [{"id": 1, "x": 2}]}}
UNUSABLE = [None, "", {}, {"s3cr3t": 1}, ["s3cr3t"], "s3cr3t\n", "s3cr3t\0", "s3cr3t\ud800", "s3cr3t" + "ü" * 60]
"""Values of which `order:{…}` makes no text key."""


def post(api, hook, body=PULL, delivery="d-1", event="pull_request", age_minutes=0, **changes):
    """Deliver as the sender of a webhook does, and return the status and the answer."""
    data = body if isinstance(body, bytes) else json.dumps(body, ensure_ascii=False).encode()
    if hook.kind == "github":
        signature = hmac.new(hook.secret.encode(), data, "sha256").hexdigest()
        headers = {"X-GitHub-Delivery": delivery, "X-GitHub-Event": event, "X-Hub-Signature-256": f"sha256={signature}"}
    elif hook.kind == "stripe":
        at = int(datetime.now(UTC).timestamp()) - 60 * age_minutes
        signature = hmac.new(hook.secret.encode(), b"%d.%b" % (at, data), "sha256").hexdigest()
        headers = {"Stripe-Signature": changes.pop("form", "t={at},v1={signature}").format(at=at, signature=signature)}
    else:
        at = datetime.now(UTC) - timedelta(minutes=age_minutes)
        signature = standardwebhooks.Webhook(hook.secret).sign(delivery, at, data)
        headers = {"webhook-id": delivery, "webhook-timestamp": int(at.timestamp()), "webhook-signature": signature}
    status, text, _ = api.page(hook.path, data, **headers | changes)
    return status, json.loads(text)


def github(queue, **options):
    return queue.create_webhook("pulls", kind="github", to="review", replace=True, **options)


def standard(queue, **options):
    return queue.create_webhook("events", kind="standard", to="review", **options)


def stripe(queue, **options):
    return queue.create_webhook("shop", kind="stripe", to="review", replace=True, secret="whsec_s3cr3t", **options)


def refused(queue):
    return sorted(refusal.delivery_id for hook in queue.webhooks() for refusal in hook.refused)
