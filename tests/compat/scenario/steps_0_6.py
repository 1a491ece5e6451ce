"""Steps that use the features that 0.6.0 added."""

from datetime import timedelta

from django.db import transaction
from django.http import HttpResponse
from django.test import RequestFactory
from django.utils import timezone
from django.utils.translation import gettext_lazy

import webhooks_app

from .project import LATE_RETRY, outcome
from .steps_0_4 import _list_deliveries, _wait_for_requests


def _emit_together(project, tenant, count):
    with transaction.atomic():
        for number in range(count):
            project.emit(tenant, {"n": number}, owner=("order", "7"))


def batch_requests(project):
    formats = ("envelope", "cloudevents")
    for name in formats:
        project.create(name, format=name, batch={"max_events": 2})
        _emit_together(project, name, 2)
    return {name: project.requests(name) for name in formats}


def receiving_a_batch_twice(project):
    from webhooks_app.inbound import webhook

    endpoint = project.create("acme", batch={"max_events": 3})
    _emit_together(project, "acme", 3)
    handled = []

    @webhook(endpoint["secret"], batch=True)
    def receive(request):
        handled.append(request.event["data"]["n"])
        return HttpResponse(status=204)

    statuses = []
    for headers, body in project.receiver.requests_by_name["acme"] * 2:
        request = RequestFactory().post(
            "/", body, "application/json", headers=headers | {"host": "testserver"}
        )
        statuses.append(receive(request).status_code)
    return {"statuses": statuses, "handled": handled}


def withdrawing_events(project):
    endpoint = project.create("acme", **LATE_RETRY)
    since = timezone.now() - timedelta(hours=1)
    project.emit("acme")
    project.receiver.status = 500
    project.emit("acme")
    project.emit("acme", event_type="order.shipped")
    withdrawal = webhooks_app.withdraw_events("order.paid", since=since)
    return {
        "counts": [withdrawal.events, withdrawal.delivered, dict(withdrawal.delivered_by_tenant)],
        "deliveries": _list_deliveries(project, endpoint),
        "no match": project.manage("webhooks_withdraw", "--type", "card.*", "--since", since.isoformat()),
    }


def recovering_all_endpoints(project):
    tenants = ("acme", "globex")
    since = timezone.now() - timedelta(hours=1)
    project.receiver.status = 500
    for tenant in tenants:
        project.create(tenant, policy_overrides={"waits": []})
        project.emit(tenant, {"n": tenant})
    project.receiver.status = 204
    preview = webhooks_app.recover_all(since=since, dry_run=True)
    status = project.manage("webhooks_recover", "--all", "--since", since.isoformat(), "--yes")
    for tenant in tenants:
        _wait_for_requests(project, tenant, 2)
    return {
        "counts": [preview.deliveries, preview.endpoints],
        "status": status,
        "arrived": [project.numbers(tenant) for tenant in tenants],
    }


def advancing_sequences(project):
    project.emit("acme", owner=("order", "old"))
    return {
        "status": project.manage("webhooks_advance_sequences"),
        "numbers": [project.emit("acme", owner=("order", name)).sequence for name in ("old", "new")],
    }


def isolating_the_original_database(project):
    from django.db import connection

    project.create("acme")
    return {
        "status": project.manage("webhooks_isolate_copy", "--confirm", connection.settings_dict["NAME"]),
        "endpoints": len(project.api("GET", "webhooks")["data"]),
    }


def revoking_the_portal_links_of_a_user(project):
    for user in ("ann", "ann", 7):
        webhooks_app.create_portal_link("acme", user=user)
    return [webhooks_app.revoke_portal_links(user=user) for user in ("ann", "ann", "7")]


def model_events_with_a_pydantic_schema(project):
    from pydantic import BaseModel

    from .shop import Order, connect_orders, list_events

    class OrderSchema(BaseModel):
        id: int
        status: str

    connect_orders(project, OrderSchema)
    Order.objects.create()
    return list_events(project)


def model_events_with_loaded_relations(project):
    from .shop import Customer, Order, connect_orders, list_events

    connect_orders(project, lambda order: {"by": str(order.customer)}, use_loaded_relations=True)
    customer = Customer.objects.create()
    customer.organization = "not saved"
    Order.objects.create(customer=customer)
    return list_events(project)


def lazy_subject(project):
    project.create("acme", format="cloudevents")
    project.emit("acme", subject=gettext_lazy("all orders"))
    return [body["subject"] for body in project.bodies("acme")]


def oauth_resource(project):
    oauth = {"token_url": project.url("token"), "client_id": "a", "client_secret": "b", "resource": "urn:c"}
    endpoint = project.create("acme", authentication={"oauth": oauth}, **LATE_RETRY)
    project.emit("acme")
    return {"shown": endpoint["authentication"], "token request": project.requests("token")[0]["body"]}


def pubsub_endpoint(project):
    from tests.support.brokers.pubsub import TOPIC_URL, make_key_file

    project.configure(DESTINATIONS=["pubsub"], STATIC_HOSTS={"pubsub.googleapis.com": ["127.0.0.1"]})
    endpoint = project.create("acme", url=TOPIC_URL, authentication={"login": {"password": make_key_file()}})
    return {
        "shown": {name: endpoint[name] for name in ("url", "format", "authentication")},
        "without a key": outcome(webhooks_app.create_endpoint, TOPIC_URL, ["order.*"], "globex"),
    }
