"""Operate an installation in steps, and observe what its operator and its customers are told."""

import io
from contextlib import suppress

from django.core import mail
from django.core.management import CommandError, call_command

from tests.support.ops.scraping import scrape
from tests.support.pipeline.factories import EndpointFactory, emit_for
from tests.support.pipeline.receiver import reply
from webhooks_app.models import EndpointState
from webhooks_app.notifications.thread import send_notifications
from webhooks_app.ops import doctor, heartbeat
from webhooks_app.worker import inline
from webhooks_app.worker.sweep import run_sweep

OPERATOR_EMAIL = "ops@example.com"
SETTINGS = {
    "ALERT_EMAILS": [OPERATOR_EMAIL],
    "OWNER_EMAILS": f"{__name__}.get_owner_emails",
    "HEARTBEAT_SECRET_URL": "https://monitor.customer.com/ping",
    "UNPROVEN_RATE_LIMIT": None,
}
# These checks are slow or use the machine's resolver.
SKIPPED_CHECKS = ("databases", "broker", "transport", "DNS", "SSRF protection")


def get_owner_emails(endpoint):
    return [f"{endpoint.tenant_id or 'platform'}@owners.example"]


class Operation:
    """`wait` is the fixture of that name. `has_heartbeat` is whether the latest step sent a heartbeat."""

    def __init__(self, wait, monkeypatch):
        self.has_heartbeat = False
        self.wait = wait
        monkeypatch.setattr(heartbeat, "call_operator_url", self._receive_heartbeat)
        checks = tuple(check for check in doctor.CHECKS if check[0] not in SKIPPED_CHECKS)
        monkeypatch.setattr(doctor, "CHECKS", checks)
        monkeypatch.setattr(doctor.environment, "check_settings", tuple)

    def _receive_heartbeat(self, url, **_):
        self.has_heartbeat = True
        return reply(200)

    def add_working(self, count=1, **values):
        """Create endpoints that have accepted an event."""
        endpoints = EndpointFactory.create_batch(count, **values)
        self.run(1, busy=endpoints)
        return endpoints

    def run(self, minutes, *, step=1, busy=()):
        """Let time pass. In each step, the owners of the `busy` endpoints get an event."""
        for _ in range(0, minutes, step):
            self.wait(minutes=step)
            for tenant_id in dict.fromkeys(endpoint.tenant_id for endpoint in busy):
                emit_for(tenant_id)
            inline.run()
            run_sweep("default")
            self.has_heartbeat = False
            send_notifications()

    def read_doctor(self):
        """Return the doctor's line about the network, or ""."""
        output = io.StringIO()
        with suppress(CommandError):
            call_command("webhooks_doctor", stdout=output)
        lines = output.getvalue().splitlines()
        return next((line for line in lines if line.startswith("FAIL") and "network:" in line), "")

    def is_reported(self):
        """Return whether an outage is reported, on which the doctor, metrics and heartbeat must agree."""
        is_failed = bool(self.read_doctor())
        assert scrape()["webhook_stalled{network}"] == is_failed
        assert self.has_heartbeat != is_failed
        return is_failed

    @property
    def alerts(self):
        return [message for message in mail.outbox if message.to == [OPERATOR_EMAIL]]

    @property
    def emailed(self):
        """The owner of each email to a customer, in order."""
        return [message.to[0].partition("@")[0] for message in mail.outbox if message.to != [OPERATOR_EMAIL]]

    @property
    def disabled_ids(self):
        return set(EndpointState.objects.filter(enabled=False).values_list("pk", flat=True))
