"""A test's override of the settings replaces the HTTP transport."""

from unittest import mock

from webhooks_app.destinations import https


def test_override_closes_the_idle_connections(settings):
    """An idle connection would block a receiver that serves one connection at a time."""
    previous = https.transport()
    with mock.patch.object(previous, "close", wraps=previous.close) as close:
        settings.WEBHOOKS = dict(settings.WEBHOOKS)
    close.assert_called_once_with()
    assert https.transport() is not previous
