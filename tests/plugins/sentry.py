"""A Sentry client that keeps its events in memory."""

import pytest


@pytest.fixture
def sentry_events():
    import sentry_sdk  # Few tests need it.
    from sentry_sdk.transport import Transport

    events = []

    class InMemory(Transport):
        def capture_envelope(self, envelope):
            events.append(envelope.get_event())

    scope = sentry_sdk.get_global_scope()
    scope.set_client(sentry_sdk.Client("http://key@127.0.0.1/1", transport=InMemory, default_integrations=False))
    yield events
    scope.client.close()
    scope.set_client(None)
