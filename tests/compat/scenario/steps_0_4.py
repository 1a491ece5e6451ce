"""Steps that use the features that 0.4.0 added."""

import json
import time
from datetime import timedelta

from django.db import transaction
from django.utils import timezone
from standardwebhooks import Webhook

import webhooks_app
from tests.compat.client import Api, create_key

from .project import outcome

# The number of seconds within which a short delay or quiet period must have ended.
TIMEOUT = 30


def _list_deliveries(project, endpoint):
    listed = project.api("GET", f"webhooks/{endpoint['id']}/deliveries")["data"]
    return sorted(
        [delivery["event_type"], delivery["state"], delivery["last_error"] or ""] for delivery in listed
    )


def _wait_for_requests(project, name, count):
    deadline = time.monotonic() + TIMEOUT
    while len(project.bodies(name)) < count and time.monotonic() < deadline:
        time.sleep(0.1)
        project.emit("nobody")  # An inline project sends what is due after each event.


def pulling(project):
    project.configure(PULL_ENDPOINTS=True)
    endpoint = project.create("acme", url=None, pull=True)
    path = f"webhooks/{endpoint['id']}"
    consumer = Api(endpoint["pull_token"])
    for number in range(3):
        project.emit("acme", {"n": number}, owner=("order", "7"))
    first = project.call("POST", f"{path}/pull", {"limit": 2}, api=consumer)
    messages = first["body"]["data"]
    ids = {"ids": [message["id"] for message in messages]}
    observed = {
        "first": first,
        "verified": [
            outcome(Webhook(endpoint["secret"]).verify, message["body"], message["headers"])
            for message in messages
        ],
        "acknowledged": [len(consumer("POST", f"{path}/ack", ids)["acknowledged"]) for _ in range(2)],
        "remaining": [
            json.loads(message.body)["data"] for message in webhooks_app.endpoints.pull(endpoint["id"])
        ],
        "deliveries": _list_deliveries(project, endpoint),
        "other operation": consumer.request("GET", path).status_code,
    }
    project.api("POST", f"{path}/rotate-token", {})
    return {**observed, "old token": consumer.request("POST", f"{path}/pull", {}).status_code}


def delayed_events(project):
    endpoint = project.create("acme")
    now = timezone.now()
    project.emit("acme", {"n": "later"}, deliver_at=now + timedelta(days=1))
    project.emit("acme", {"n": "past"}, deliver_at=now - timedelta(minutes=1))
    project.emit("acme", {"n": "soon"}, deliver_at=timezone.now() + timedelta(seconds=1))
    _wait_for_requests(project, "acme", 2)
    invalid = {"naive": now.replace(tzinfo=None), "after retention": now + timedelta(days=31)}
    return {
        "arrived": project.numbers("acme"),
        "deliveries": _list_deliveries(project, endpoint),
        "invalid": {name: outcome(project.emit, "acme", deliver_at=value) for name, value in invalid.items()},
    }


def canceling_events(project):
    endpoint = project.create("acme")
    tomorrow = timezone.now() + timedelta(days=1)
    project.emit("acme", event_id="reminder", deliver_at=tomorrow)
    project.emit("acme", event_id="sent")
    cancel = transaction.atomic(webhooks_app.cancel_event)
    tenant = Api(create_key("tenant:acme"))

    def post_and_cancel(api):
        fields = {"type": "order.paid", "data": {}, "tenant_id": "acme", "deliver_at": tomorrow.isoformat()}
        response = project.call("POST", f"events/{api('POST', 'events', fields)['id']}/cancel", {}, api=api)
        return {"status": response["status"], "is cancelled": bool(response["body"].get("cancelled_at"))}

    return {
        "python": [cancel(event_id, tenant="acme") for event_id in ("reminder", "reminder", "sent")],
        "unknown": outcome(cancel, "unknown", tenant="acme"),
        "other tenant": outcome(cancel, "reminder", tenant="other"),
        "repeated ID": project.emit("acme", event_id="reminder", deliver_at=tomorrow).created,
        "by the platform": post_and_cancel(project.api),
        "by the tenant": post_and_cancel(tenant),
        "not delayed": project.call("POST", f"events/{project.emit('acme').id}/cancel", {}),
        "deliveries": _list_deliveries(project, endpoint),
    }


def debouncing(project):
    endpoint = project.create("acme", debounce={"quiet_seconds": 1})
    events = [
        {"data": {"n": 0}, "subject": "order/7"},
        {"data": {"n": 1}, "subject": "order/7"},
        {"data": {"n": 2}, "subject": "order/7", "type": "order.shipped"},
        {"data": {"n": 3}, "owner": ("order", "8")},
        {"data": {"n": 4}, "owner": ("order", "8")},
        {"data": {"n": 5}},
    ]
    with transaction.atomic():
        webhooks_app.emit_many([{"type": "order.paid", "tenant": "acme", **event} for event in events])
    _wait_for_requests(project, "acme", 4)
    return {
        "setting": endpoint["debounce"],
        "arrived": sorted(project.numbers("acme").split()),
        "deliveries": _list_deliveries(project, endpoint),
    }


def broadcasting(project):
    endpoints = {
        "first": {},
        "second": {},
        "other-type": {"events": ["invoice.*"]},
        "platform": {"tenant_id": None},
    }
    for name, fields in endpoints.items():
        project.create(name, **fields)
    broadcast = transaction.atomic(webhooks_app.broadcast)
    refs = [broadcast("order.notice", {"n": number}, event_id="notice") for number in range(2)]
    job = project.api("GET", f"jobs/{refs[0].job_id}")
    fields = {"type": "order.notice", "data": {"n": 2}}
    keys = (Api(create_key("tenant:first")), project.api)
    return {
        "created": [ref.created for ref in refs],
        "job": {name: job[name] for name in ("kind", "state", "total", "done", "skipped")},
        "statuses": [api.request("POST", "broadcasts", fields).status_code for api in keys],
        "arrived": {name: project.numbers(name) for name in endpoints},
    }


def removing_a_tenant(project):
    endpoints = {name: project.create(name) for name in ("acme", "other")}
    keys = {name: Api(create_key(f"tenant:{name}")) for name in endpoints}
    events = {name: project.emit(name, {"n": "before"}) for name in endpoints}
    webhooks_app.remove_tenant("acme")
    for name in endpoints:
        project.emit(name, {"n": "after"})
    return {
        name: {
            "key": keys[name].request("GET", "webhooks").status_code,
            "endpoint": project.api.request("GET", f"webhooks/{endpoints[name]['id']}").status_code,
            "has payload": "before" in project.api.request("GET", f"events/{events[name].id}").text,
            "arrived": project.numbers(name),
        }
        for name in endpoints
    }


def _save_statuses(statuses):
    from .shop import Order

    order = Order()
    for order.status in statuses:
        order.save()


def model_events_with_a_condition(project):
    from .shop import connect_orders, list_events

    connect_orders(project, condition=lambda order: order.status != "draft")
    _save_statuses(["draft", "open", "paid", "draft"])
    return {"events": list_events(project)}


def model_events_only_if_changed(project):
    from .shop import connect_orders, list_events

    connect_orders(project, only_if_changed=True, include_previous=True)
    _save_statuses(["open", "open", "paid"])
    return {"events": list_events(project)}


def model_events_with_a_serializer_context(project):
    from rest_framework import serializers

    from .shop import Order, connect_orders, list_events

    class OrderSerializer(serializers.Serializer):
        total = serializers.DecimalField(6, 2)
        currency = serializers.SerializerMethodField()

        def get_currency(self, order):
            return self.context["currency"]

    connect_orders(project, OrderSerializer, context={"currency": "EUR"})
    Order.objects.create(total=5)
    return {"events": list_events(project)}


def model_events_without_subscribers(project):
    from .shop import Order, connect_orders

    connect_orders(project, tenant="status", skip_unsubscribed=True)
    tenants = ("acme", "other")
    for tenant in tenants:
        Order.objects.create(status=tenant)
    return {
        "subscribed": [webhooks_app.has_subscribers("order.created", tenant=tenant) for tenant in tenants],
        "stored": [event["tenant_id"] for event in project.api("GET", "events")["data"]],
    }


def model_events_for_set_null(project):
    from .shop import Customer, Order, connect_orders, list_events

    connect_orders(project, lambda order: {"customer": order.customer_id}, include_set_null=True)
    Order.objects.create(customer=Customer.objects.create()).customer.delete()
    return {"events": list_events(project)}


def deferred_and_bulk_model_events(project):
    from .shop import Order, connect_orders, list_events

    connect_orders(
        project, lambda order: {"status": order.status, "lines": order.lines.count()}, related=["lines"]
    )
    with webhooks_app.defer_model_events():
        order = Order.objects.create()
        order.lines.create()
        order.lines.create()
    with transaction.atomic():
        Order.objects.update(status="expired")
        webhooks_app.emit_model_events(Order.objects.all())
    return {"events": list_events(project)}


def canceling_an_event_of_the_project(project):
    tenant = Api(create_key("tenant:acme"))

    def emit_and_cancel():
        event = project.emit("acme", deliver_at=timezone.now() + timedelta(days=1))
        return tenant.request("POST", f"events/{event.id}/cancel", {}).status_code

    project.create("acme")
    own = emit_and_cancel()
    project.create("platform", tenant_id=None)
    return {"own endpoint": own, "platform endpoint": emit_and_cancel()}
