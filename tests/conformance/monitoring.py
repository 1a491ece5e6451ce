"""Read what the API, the metrics, the doctor and the alerts say about an installation."""

from django.core import mail

from tests.support.api.client import UncheckedApi
from tests.support.ops.scraping import scrape
from webhooks_app.actions.access.actor import PERMISSIONS, operator
from webhooks_app.actions.access.api_keys import create_api_key
from webhooks_app.ops.alerts.sending import send_alerts
from webhooks_app.ops.doctor import CHECKS, Level

__all__ = ["Monitor", "scrape"]


class Monitor:
    """The person on call."""

    def __init__(self):
        key = create_api_key(
            operator("command", "tests"), scope="platform", permissions=PERMISSIONS, name="on call"
        )
        self.api = UncheckedApi(key.key)

    def health(self, endpoint):
        response = self.api.get(f"/webhooks/{endpoint.public_id}/health")
        assert response.status_code == 200, response.content
        return response.json()

    def counts(self, endpoint):
        """Return the endpoint's waiting, retrying and missed events."""
        undelivered = self.health(endpoint)["undelivered"]
        return undelivered["waiting"], undelivered["retrying"], undelivered["missed"]

    def totals(self):
        """Return the waiting, retrying and missed events of all endpoints, from the metrics."""
        samples = scrape(count_unqueued=True)
        return tuple(
            samples[f"webhook_undelivered{{{state}}}"] for state in ("waiting", "retrying", "missed")
        )

    def failures(self, subject):
        """Return the messages of the doctor's failed checks about a subject."""
        findings = [row for name, check, _ in CHECKS if name == subject for row in check()]
        return [row.message for row in findings if row.level is Level.FAILED]

    def alerts(self):
        """Send the alerts that are due, and return their texts."""
        mail.outbox.clear()
        send_alerts()
        return [message.body for message in mail.outbox]
