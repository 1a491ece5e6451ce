"""Events and endpoints for each reason why an endpoint has no delivery, made through the public functions."""

from datetime import timedelta

from django.db import transaction
from django.utils import timezone

from tests.support.actions.builders import OPERATOR
from webhooks_app import cancel_event, emit, endpoints
from webhooks_app.actions.retention.erase import erase
from webhooks_app.models import EndpointState, Event, OutboxEntry
from webhooks_app.worker import inline

LARGE = {"data.total": {"$gte": 100}}


def add(url="https://hooks.customer.com/in", types=("order.*",), **options):
    """Create an endpoint, by default for the tenant acme. `tenant=...` selects the platform."""
    if "partner" not in options:
        options.setdefault("tenant", "acme")
    return endpoints.create(url, list(types), platform=options.get("tenant") is ..., **options).endpoint


def record(number=1001, *, type="order.paid", data=None, tenant="acme", **options):
    """Emit an event about an order, and return its ID."""
    with transaction.atomic(using=options.get("using")):
        return emit(type, data or {"total": 12}, tenant=tenant, subject=f"order {number}", **options).id


def publish(*arguments, **options):
    """Emit an event and fan it out."""
    event_id = record(*arguments, **options)
    inline.fan_out()
    return event_id


def quarantine(event_id):
    OutboxEntry.objects.filter(event_id=event_id).update(set_aside_at=timezone.now(), failures=3)


def build_every_reason(url="https://hooks.customer.com/in"):
    """Return the event's ID and order number, and the endpoint's description, by reason."""
    options = {
        "disabled": {"enabled": False},
        "environment": {"environment": "test"},
        "event_type": {"types": ["invoice.*"]},
        "identity": {"identity_ids": ["bob"]},
        "channel": {"channels": ["eu"]},
        "filter": {"filter": LARGE},
    }
    add(url, description="Orders")
    for reason, values in options.items():
        add(url, description=f"Hook {reason}", **values)
    edited = add(url, types=["invoice.*"], description="Hook unknown")
    paid = publish(1001)
    cases = {reason: (paid, 1001, f"Hook {reason}") for reason in (*options, "unknown", "added_later")}
    endpoints.update(edited, event_types=["order.*"])
    EndpointState.objects.update(widened_at=None)  # Otherwise, the pages would explain it.
    add(url, description="Hook added_later")

    cases["payload_removed"] = (publish(1002, identity="ann"), 1002, "Hook filter")
    erase(OPERATOR, tenant_id="acme", identity_id="ann")
    inline.run_jobs()
    # An erasure also clears the subject, which an event whose payload was pruned still has.
    Event.objects.filter(public_id=cases["payload_removed"][0]).update(subject="order 1002")

    delayed = record(1003, deliver_at=timezone.now() + timedelta(hours=1))
    with transaction.atomic():
        cancel_event(delayed, tenant="acme")
    cases["event_cancelled"] = (delayed, 1003, "Orders")
    inline.fan_out()

    cases["quarantined"] = (record(1004), 1004, "Orders")
    quarantine(cases["quarantined"][0])
    cases["not_fanned_out"] = (record(1005), 1005, "Orders")
    return cases
