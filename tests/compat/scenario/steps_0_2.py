"""Steps that use the features that 0.2.0 added. They import the app's modules when they run."""

import hmac
import json
import time
from decimal import Decimal
from importlib import import_module

from django.core.files.base import ContentFile
from django.db import transaction
from django.db.models.signals import post_save
from django.http import HttpResponse
from django.test import Client, RequestFactory

import webhooks_app

from .project import outcome

SUBJECTS = {
    "owner": {"owner": ("order", "7")},
    "both": {"owner": ("order", "8"), "subject": "INV-8"},
    "neither": {},
}


def formats(project):
    for name in ("cloudevents", "cloudevents-binary", "raw"):
        project.create(name, format=name)
        for options in SUBJECTS.values():
            project.emit(name, {"n": 1}, **options)
    return {name: project.requests(name) for name in list(project.receiver.requests_by_name)}


def _broker_keys(project, events):
    from webhooks_app.destinations.memory import records_in

    project.configure(DESTINATIONS=["memory"], DEV_RECEIVERS=True)
    observed = {}
    for ordering in ("none", "fifo", "subject"):
        project.create(ordering, url=f"memory://localhost/{ordering}", ordering=ordering)
        for options in events.values():
            project.emit(ordering, **options)
        names = [record.named("orders.$type.$key") for record in records_in(ordering)]
        observed[ordering] = dict(zip(events, names, strict=True))
    return observed


def broker_keys(project):
    return _broker_keys(project, SUBJECTS)


def broker_keys_without_an_owner(project):
    return _broker_keys(project, {"subject": {"subject": "billing"}})


def _cloudevents_numbers(project, events):
    project.create("acme", format="cloudevents")
    for options in events:
        project.emit("acme", **options)
    return {"numbers": [f"{body['subject']} {body.get('seq')}" for body in project.bodies("acme")]}


def numbers_of_separate_subjects(project):
    order = ("order", "7")
    events = [{"owner": order}, {"owner": order, "subject": "INV-7"}] * 2
    return _cloudevents_numbers(project, events)


def numbers_of_a_shared_subject(project):
    order = {"owner": ("order", "7")}
    billing = [{"owner": ("order", number), "subject": "billing"} for number in ("8", "9")]
    return _cloudevents_numbers(project, [order, order, {"subject": "order/7"}, order, *billing])


def custom_destination(project):
    def load():
        return import_module("webhooks_app.core.faults").Fault, import_module(
            "webhooks_app.net.replies"
        ).Failure

    return {"imports": outcome(load)}


def inbound_handlers(project):
    from webhooks_app.sources import webhook_handler

    patterns = [
        "invoice.paid",
        "invoice.*",
        "customer.subscription.[cu]*",
        "invoice.pai?",
        "*[requirements].*",
    ]
    calls = {pattern: [] for pattern in patterns}
    for pattern, types in calls.items():
        webhook_handler("stripe", pattern)(lambda webhook, types=types: types.append(webhook.type))
    project.configure(INBOUND_SECRETS={"stripe": "whsec_test"})

    def post(event_type, secret=b"whsec_test"):
        body = json.dumps({"id": event_type, "type": event_type})
        now = int(time.time())
        signature = hmac.new(secret, f"{now}.{body}".encode(), "sha256").hexdigest()
        headers = {"Stripe-Signature": f"t={now},v1={signature}"}
        return Client().post("/in/stripe/", body, "application/json", headers=headers).status_code

    subscriptions = [f"customer.subscription.{action}" for action in ("created", "updated", "deleted")]
    types = [
        "invoice.paid",
        "invoice.paid",
        "invoice.sent",
        *subscriptions,
        "v2.account[requirements].updated",
    ]
    statuses = [*map(post, types), post("invoice.voided", b"wrong")]
    return {"statuses": statuses, "calls": calls}


def receiving_view(project):
    from webhooks_app.receiving import webhook

    calls = []

    @webhook(project.create("acme")["secret"])
    def view(request):
        calls.append(request.event["data"])
        return HttpResponse(status=204)

    project.emit("acme", {"n": 1})
    [(headers, body)] = project.receiver.requests_by_name["acme"]
    signed = {name: value for name, value in headers.items() if name.startswith("webhook-")}
    requests = [
        RequestFactory().post("/", sent, "application/json", headers=signed) for sent in (body, body, b"{}")
    ]
    return {"statuses": [view(request).status_code for request in requests], "calls": calls}


def personal_data(project):
    project.configure(REDACT={"order.*": {"card": "drop"}})
    webhooks_app.event_type("order.paid", personal=["email"])
    project.create("thin")
    project.create("snapshot", payload_mode="snapshot", fields=["n"])
    fat = {"payload_mode": "fat", "acknowledged_fields": ["order.paid:email"]}
    project.api("PATCH", f"webhooks/{project.create('fat')['id']}", fat)
    modes = ("thin", "snapshot", "fat")
    for mode in modes:
        project.emit(mode, {"n": 1, "total": 2, "email": "ann@example.com", "card": "4242"})
    return {mode: json.dumps(project.bodies(mode)[0]["data"]) for mode in modes}


def write_only_personal_field(project):
    from rest_framework import serializers

    class Account(serializers.Serializer):
        name = serializers.CharField()
        password = serializers.CharField(write_only=True)

    project.create("acme")
    registered = outcome(webhooks_app.event_type, "order.paid", schema=Account, personal=["password"])
    project.emit("acme", {"name": "Ann", "password": "x"})
    return {"registered": registered, "fields": list(project.bodies("acme")[0]["data"])}


def snapshot_after_a_new_api_version(project):
    project.create("acme", payload_mode="snapshot", fields=["n"])
    project.configure(API_VERSION="2027-01-01")
    project.emit("acme", {"n": 1})
    return {"api_version": project.bodies("acme")[0]["api_version"]}


def _connect_groups(project):
    from django.contrib.auth.models import Group

    project.create("acme", events=["group.*"])
    webhooks_app.connect_model(
        Group,
        events={action: f"group.{action}" for action in ("created", "updated", "deleted")},
        serializer=lambda group: {"name": group.name},
        tenant=lambda group: "acme",
        owner=lambda group: group,
    )
    return Group


def model_events(project):
    group = _connect_groups(project)(name="blue")
    for change in (group.save, group.save, group.delete):
        with transaction.atomic():
            change()
        group.name = "red"
    return {"events": [[body["type"], body["sequence"], body["data"]] for body in project.bodies("acme")]}


def model_events_through_a_proxy(project):
    class Team(_connect_groups(project)):
        class Meta:
            app_label = "compat"
            proxy = True

    with transaction.atomic():
        Team.objects.create(name="blue")
    return {"events": len(project.bodies("acme"))}


def model_events_for_signals_that_the_project_sends(project):
    from .shop import Order, connect_orders, list_events

    connect_orders(project)
    with transaction.atomic():
        [order] = Order.objects.bulk_create([Order()])
        post_save.send(Order, instance=order, created=True, using="default")
    with transaction.atomic():
        Order.objects.update(status="paid")
        post_save.send(Order, instance=Order.objects.get(), created=False, using="default")
    return {"events": list_events(project)}


def model_events_with_a_field_tracker(project):
    from .shop import Order, connect_orders, list_events

    connect_orders(project, lambda order: {"status": order.status, "before": order.saved_status})
    post_save.connect(lambda **arguments: None, Order, weak=False)
    order = Order()
    for order.status in ("open", "paid"):
        with transaction.atomic():
            order.save()
    return {"events": list_events(project)}


def model_events_with_a_list_that_a_receiver_clears(project):
    from .shop import Order, connect_orders, list_events

    connect_orders(project, lambda order: {"changed": list(order.changed)})
    post_save.connect(lambda instance, **arguments: instance.changed.clear(), Order, weak=False)
    order = Order()
    order.changed = ["status"]
    with transaction.atomic():
        order.save()
    return {"events": list_events(project)}


def model_events_with_attributes_of_a_related_instance(project):
    from .shop import Customer, Order, connect_orders, list_events

    connect_orders(project, lambda order: {"by": getattr(order.customer, "acting_user", "unknown")})
    customer = Customer.objects.create()
    customer.acting_user = "ann"
    for total in (None, Decimal(5)):
        with transaction.atomic():
            Order.objects.create(customer=customer, total=total)
    return {"events": list_events(project)}


def _delete_order(project, order):
    """Delete an order, and return the outcome, the number of remaining orders and the deletion's events."""
    from .shop import Order, list_events

    earlier = len(list_events(project))
    result = outcome(transaction.atomic(order.delete))
    return {"outcome": result, "rows": Order.objects.count(), "events": list_events(project)[earlier:]}


def deletion_after_the_file(project):
    from .shop import Order, connect_orders

    connect_orders(project, lambda order: {"size": order.invoice.size if order.invoice else None})
    with transaction.atomic():
        order = Order.objects.create(invoice=ContentFile(b"text", "invoice.txt"))
    order.invoice.delete(save=False)
    return _delete_order(project, order)


def deletion_after_the_tenant_relation(project):
    from .shop import Customer, Order, connect_orders

    connect_orders(project, tenant="customer.organization")
    with transaction.atomic():
        order = Order.objects.create(customer=Customer.objects.create())
    with transaction.atomic():
        Customer.objects.all().delete()
    return _delete_order(project, order)


def deletion_after_a_generic_relation(project):
    from .shop import Customer, Order, connect_orders

    connect_orders(project, lambda order: {"source": order.source.organization})
    with transaction.atomic():
        order = Order.objects.create(source=Customer.objects.create())
    with transaction.atomic():
        Customer.objects.all().delete()
    return _delete_order(project, order)


def deletion_with_an_unsaved_value(project):
    from .shop import Order, connect_orders

    connect_orders(project)
    with transaction.atomic():
        order = Order.objects.create()
    order.status = "cancelled"
    return _delete_order(project, order)
