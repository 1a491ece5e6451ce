"""Factories for the rows that the admin tests need."""

from datetime import UTC, datetime, timedelta
from itertools import count
from typing import Any

from webhooks_app.actions.access.actor import operator
from webhooks_app.actions.endpoints.register import RegistrationResult, register_endpoint
from webhooks_app.models import Attempt, Delivery, Endpoint, Event, InboundEvent, OutboxEntry
from webhooks_app.runtime.ids import new_id, new_lease_token

NOW = datetime(2026, 10, 1, 12, 0, tzinfo=UTC)
OPERATOR = operator("command", "tests")
URL = "https://hooks.customer.com/T1/S3CRET?token=S3CRET"
_numbers = count(1)


def registered(**values: Any) -> RegistrationResult:
    """Register an endpoint whose URL holds a secret."""
    values = {"url": URL, "events": ["*"], "tenant_id": "acme", **values}
    values["platform"] = values["tenant_id"] is None and values.get("partner_id") is None
    return register_endpoint(OPERATOR, values)


def endpoint(**values: Any) -> Endpoint:
    """Return a registered endpoint."""
    return registered(**values).endpoint


def event(**values: Any) -> Event:
    """Create an event that stores its own body."""
    timestamp = NOW + timedelta(seconds=next(_numbers))
    common = {"type": "order.paid", "tenant_id": "acme", "environment": "live", "body": b'{"data":{"n":1}}'}
    values = {
        "public_id": new_id("evt"),
        "occurred_at": timestamp,
        "recorded_at": timestamp,
        **common,
        **values,
    }
    return Event.objects.create(**values)


def delivery(of: Endpoint, about: Event | None = None, **values: Any) -> Delivery:
    """Return a delivery."""
    values = {"position": next(_numbers), "occurred_at": NOW, "created_at": NOW, **values}
    return Delivery.objects.create(endpoint=of, event=about or event(), **values)


def attempt(job: Delivery, **values: Any) -> Attempt:
    """Return a failed attempt of a delivery."""
    values = {
        "id": new_lease_token(),
        "delivery": job,
        "endpoint": job.endpoint,
        "event_id": job.event.public_id,
        "event_type": job.event.type,
        "number": 1,
        "trigger": "schedule",
        "status": "failed",
        "error": "status_5xx",
        "http_status": 500,
        "duration_ms": 12,
        "url": URL.partition("?")[0],
        "created_at": NOW,
        **values,
    }
    return Attempt.objects.create(**values)


def entry(**values: Any) -> OutboxEntry:
    """Create a pending outbox entry."""
    values = {"event_id": new_id("evt"), "type": "order.paid", "environment": "live", "body": b"{}", **values}
    return OutboxEntry.objects.create(**{"occurred_at": NOW, "recorded_at": NOW, **values})


def inbound(**values: Any) -> InboundEvent:
    """Return an event that a provider has sent to us."""
    common = {"provider": "stripe", "event_id": f"evt_{next(_numbers)}", "type": "invoice.paid"}
    return InboundEvent.objects.create(**{**common, "body": b'{"n":1}', **values})
