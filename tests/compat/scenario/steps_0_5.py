"""Steps that use the features that 0.5.0 added."""

from datetime import timedelta

from django.db import transaction
from django.utils import timezone

import webhooks_app
from tests.compat.client import Api, create_key

from .project import LATE_RETRY, outcome
from .steps_0_4 import _list_deliveries, _wait_for_requests


def registered_model_event_types(project):
    from rest_framework import serializers

    from .shop import Order, connect_orders, list_events

    class OrderSerializer(serializers.ModelSerializer):
        class Meta:
            model = Order
            fields = ["id", "status", "total", "customer"]

    project.configure(VALIDATE_EVENTS="error")
    connect_orders(project, OrderSerializer, register_types=True)
    Order.objects.create(total=5)
    listed = project.api("GET", "event-types")["data"]
    return {
        "types": [event_type for event_type in listed if event_type["name"].startswith("order.")],
        "events": list_events(project),
        "invalid data": outcome(project.emit, "acme", {"status": 7}, "order.updated"),
    }


def canceling_a_missing_event(project):
    cancel = transaction.atomic(webhooks_app.cancel_event)
    project.emit("acme", event_id="reminder", deliver_at=timezone.now() + timedelta(days=1))
    return {
        event_id: cancel(event_id, tenant="acme", missing_ok=True) for event_id in ("reminder", "unknown")
    }


def ordering_groups_of_pulled_messages(project):
    project.configure(PULL_ENDPOINTS=True)
    endpoint = project.create("acme", url=None, pull=True, ordering="subject")
    for owner in (("order", "7"), ("order", "8"), None):
        project.emit("acme", owner=owner)
    return [message.ordering_group for message in webhooks_app.endpoints.pull(endpoint["id"])]


def debouncing_rows_with_one_subject(project):
    from .shop import Order, connect_orders, list_events

    connect_orders(project, subject=lambda order: "all orders")
    orders = Order.objects.bulk_create([Order(), Order()])
    [endpoint] = project.api("GET", "webhooks")["data"]
    project.api("PATCH", f"webhooks/{endpoint['id']}", {"debounce": {"quiet_seconds": 1}})
    with transaction.atomic():
        for index, order in enumerate(orders):
            order.status = f"paid {index}"
            order.save()
        for status in ("older", "newer"):
            project.emit("acme", {"status": status}, "order.updated", subject="all orders")
    _wait_for_requests(project, "acme", 3)
    return {"events": list_events(project), "deliveries": _list_deliveries(project, endpoint)}


def recovering_an_obsolete_event(project):
    endpoint = project.create("acme", debounce={"quiet_seconds": 1}, policy_overrides={"waits": []})
    since = (timezone.now() - timedelta(hours=1)).isoformat()
    for count, (project.receiver.status, action) in enumerate([(500, "updated"), (204, "deleted")], start=1):
        project.emit("acme", {"n": action}, f"order.{action}", owner=("order", "7"))
        _wait_for_requests(project, "acme", count)
    job_id = project.api("POST", f"webhooks/{endpoint['id']}/recover", {"since": since})["id"]
    job = project.api("GET", f"jobs/{job_id}")
    return {
        "job": {name: job[name] for name in ("state", "total", "done", "superseded")},
        "arrived": project.numbers("acme"),
    }


def event_id_of_a_tenant_and_the_platform(project):
    project.create("acme")
    project.create("platform", tenant_id=None)
    fields = {"type": "order.paid", "tenant_id": "acme", "event_id": "shared"}
    for name, api in (("tenant", Api(create_key("tenant:acme"))), ("platform", project.api)):
        api("POST", "events", {**fields, "data": {"n": name}})
    return {name: project.numbers(name) for name in ("acme", "platform")}


def erasing_an_unsent_event(project):
    endpoint = project.create("acme", **LATE_RETRY)
    project.receiver.status = 500
    project.emit("acme", subject="ann")
    return {
        "status": project.manage("webhooks_erase", "--tenant", "acme", "--subject", "ann", "--yes"),
        "deliveries": _list_deliveries(project, endpoint),
        "missed": project.api("GET", f"webhooks/{endpoint['id']}/health")["undelivered"]["missed"],
    }
