"""The examples on emitting, describing, filtering and broadcasting events."""

import json
import shlex
from decimal import Decimal

import pytest
from asgiref.sync import async_to_sync
from django.core.management import CommandError, call_command
from django.db import transaction
from rest_framework import serializers

from tests.support.manual import find_example, read_payloads
from tests.support.pipeline.factories import EndpointFactory, emit_for
from tests.support.pipeline.receiver import headers_of, reply
from webhooks_app import connect_model, endpoints, event_type, event_types
from webhooks_app.connect import bindings
from webhooks_app.exceptions import InvalidEvent

pytestmark = pytest.mark.django_db(transaction=True)
PAID = {"order_id": 7, "total": "12.50", "email": "buyer@example.com"}


@pytest.fixture
def order_paid(run_example, start_app):
    start_app(run_example("howto/event-types.md", "The customer has paid."))


def test_payment_and_its_events_commit_together(run_example, shop, customer, deliver):
    example = run_example("reference/emit.md", "def mark_paid")
    EndpointFactory(tenant_id=str(customer.pk), ordering="fifo")
    order = shop.Order.objects.create(customer=customer, total=Decimal("12.50"))
    order.lines.create(sku="pen")
    with transaction.atomic():
        example.mark_paid(order)
        transaction.set_rollback(True)
    assert deliver() == []

    example.mark_paid(order)
    assert shop.Order.objects.get().status == "paid"
    assert deliver() == [
        ("order.paid", {"order_id": order.pk, "total": "12.50"}),
        ("item.sold", {"sku": "pen"}),
    ]


def test_async_function_emits(run_example, deliver):
    example = run_example("reference/emit.md", "aemit(")
    EndpointFactory(tenant_id="42")
    async_to_sync(example.announce_export)(42)
    assert deliver() == [("export.ready", {"format": "csv"})]


def test_listener_gets_the_matching_events(run_example, deliver, mailoutbox):
    run_example("reference/emit.md", "@on_event")
    emit_for("acme", type="ticket.opened", data={"id": 3})
    emit_for("acme", type="order.shipped")
    deliver()
    [message] = mailoutbox
    assert message.subject == "ticket.opened for customer acme"
    assert message.body == "{'id': 3}"


def test_registered_type_is_published_and_validated(order_paid, client, settings):
    schema = client.get("/webhooks/v1/schemas/order.paid.json").json()
    assert set(schema["properties"]) == set(PAID)
    assert set(schema["required"]) == {"order_id", "total"}
    assert "The customer has paid." in client.get("/webhooks/v1/docs/events/").text
    settings.WEBHOOKS = {**settings.WEBHOOKS, "VALIDATE_EVENTS": "error"}
    emit_for("acme", data=PAID)
    with pytest.raises(InvalidEvent):
        emit_for("acme", data={**PAID, "order_id": "seven"})


def test_commands_detect_a_breaking_change(order_paid, monkeypatch, tmp_path):
    monkeypatch.chdir(tmp_path)
    lines = find_example("howto/event-types.md", "webhooks_schemas").source.splitlines()
    lock, check = (shlex.split(line.removeprefix("python manage.py"), comments=True) for line in lines)
    call_command(*lock)
    call_command(*check)
    monkeypatch.setattr(event_types, "_types", {})
    event_type("order.paid", schema={"type": "object", "properties": {"order_id": {"type": "integer"}}})
    with pytest.raises(CommandError, match="total"):
        call_command(*check)


def test_converter_keeps_a_pinned_endpoint_on_its_version(order_paid, run_example, start_app, deliver):
    run_example("howto/event-types.md", "def convert")
    run_example("howto/event-types.md", "PAYLOAD_CONVERTER")
    pinned = EndpointFactory(tenant_id="pinned")
    run_example("howto/event-types.md", "def keep_current_payloads").keep_current_payloads(pinned)
    endpoints.update(pinned, payload_mode="fat", acknowledged_fields=["order.paid:email"])
    EndpointFactory(tenant_id="current")
    event_types._types.clear()
    start_app(run_example("howto/event-types.md", "OrderPaidV2"))
    data, converted = read_payloads("howto/event-types.md", "Change a payload")
    emit_for("current", data=data)
    assert deliver() == [("order.paid", {"order_id": 7, "amount": "12.50"})]
    emit_for("pinned", data=data)
    assert deliver() == [("order.paid", {"order_id": 7, "total": "12.50"})]
    example = run_example("howto/event-types.md", "def copy_opt_ins")
    example.copy_opt_ins({"order.paid:email": "order.paid:contact"})
    emit_for("pinned", data=data)
    assert deliver() == [("order.paid", converted)]
    run_example("howto/event-types.md", "def switch_to_new_payload").switch_to_new_payload(pinned)
    emit_for("pinned", data=data)
    assert deliver() == [("order.paid", data)]


def test_opt_ins_are_copied_while_another_personal_field_is_added(order_paid, run_example, deliver):
    endpoint = EndpointFactory(tenant_id="acme")
    endpoints.update(endpoint, payload_mode="fat", acknowledged_fields=["order.paid:email"])
    event_types._types.clear()
    event_type("order.paid", version=2, personal=["contact", "email", "phone"])
    example = run_example("howto/event-types.md", "def copy_opt_ins")
    example.copy_opt_ins({"order.paid:email": "order.paid:contact"})
    emit_for("acme", data={"contact": PAID["email"], "phone": "555-0100"})
    assert deliver() == [("order.paid", {"contact": PAID["email"]})]


def test_sensitive_type_needs_its_permission(run_example, start_app, client, capsys):
    start_app(run_example("howto/event-types.md", "message.received"))
    command = shlex.split(find_example("howto/event-types.md", "webhooks_apikey").source)[2:]

    def subscribe(*arguments):
        call_command(*arguments)
        headers = {"Authorization": f"Bearer {capsys.readouterr().out.strip()}"}
        body = {"url": "https://hooks.example.com/in", "events": ["message.*"]}
        return client.post("/webhooks/v1/webhooks", body, "application/json", headers=headers).status_code

    assert subscribe(*command[:-2]) == 403
    assert subscribe(*command) == 201


def test_renamed_type_is_emitted_under_both_names(run_example, start_app, deliver):
    start_app(run_example("howto/event-types.md", "retired=True"))
    EndpointFactory(tenant_id="acme", events=["invoice.*"], ordering="fifo")
    example = run_example("howto/event-types.md", "def announce_invoice")
    example.announce_invoice("acme", {"number": 7, "email": PAID["email"]})
    assert deliver() == [("invoice.issued", {"number": 7}), ("invoice.sent", {"number": 7})]


@pytest.mark.parametrize("pattern", ["order.paid", "order.*", "*"])
def test_subscribers_get_a_renamed_type_with_their_opt_ins(order_paid, run_example, deliver, pattern):
    endpoint = EndpointFactory(tenant_id="acme", events=[pattern])
    endpoints.update(endpoint, payload_mode="fat", acknowledged_fields=["order.paid:email"])
    EndpointFactory(tenant_id="acme", events=["user.*"])
    event_types._types.clear()
    event_type("order.paid", personal=["email"], retired=True)
    event_type("order.settled", personal=["email"])
    run_example("howto/event-types.md", "def add_new_name").add_new_name(
        "order.paid", "order.settled", ["email"]
    )
    emit_for("acme", type="order.settled", data=PAID)
    assert deliver() == [("order.settled", PAID)]


@pytest.mark.parametrize("register_types", [False, True])
def test_renamed_type_of_a_connected_model_arrives_once(run_example, shop, customer, deliver, register_types):
    class OrderSerializer(serializers.Serializer):
        status = serializers.CharField()

    def deploy(emitted_name):
        bindings.registry.clear()
        event_types._types.clear()
        event_type("order.created", schema=OrderSerializer, personal=["status"], retired=True)
        event_type("order.placed", schema=OrderSerializer, personal=["status"])
        options = {"serializer": OrderSerializer, "tenant": "customer_id", "register_types": register_types}
        connect_model(shop.Order, events={"created": emitted_name}, **options)

    event_type("order.created", schema=OrderSerializer, personal=["status"])
    endpoint = EndpointFactory(tenant_id=str(customer.pk), events=["order.created"], ordering="fifo")
    endpoints.update(endpoint, payload_mode="fat", acknowledged_fields=["order.created:status"])
    deploy("order.created")
    example = run_example("howto/event-types.md", "def add_new_name")
    example.add_new_name("order.created", "order.placed", ["status"])
    shop.Order.objects.create(customer=customer, total=5, status="first")
    deploy("order.placed")
    shop.Order.objects.create(customer=customer, total=5, status="second")
    assert deliver() == [("order.created", {"status": "first"}), ("order.placed", {"status": "second"})]


def test_endpoint_receives_only_large_orders_from_its_channel(run_example, deliver):
    run_example("howto/filters.md", "create_endpoint(")
    emit_for("acme", data={"total": "99.00"}, channels=["eu"])
    emit_for("acme", data={"total": "500.00"}, channels=["us"])
    assert deliver() == [("order.paid", {"total": "120.00"})]


def test_filter_combines_operators(deliver):
    conditions = json.loads(find_example("howto/filters.md", "$or").source)
    endpoints.update(EndpointFactory(tenant_id="acme", ordering="fifo"), filter=conditions)
    matching = [("order.paid", {"country": "DE"}), ("order.lost", {"country": "FR", "urgent": True})]
    others = [
        ("order.paid", {"country": "US"}),
        ("order.lost", {"country": "DE"}),
        ("order.paid", {"country": "DE", "test": True}),
    ]
    for name, data in matching + others:
        emit_for("acme", type=name, data=data)
    assert deliver() == matching


def test_broadcast_reaches_each_tenant_once(run_example, deliver):
    EndpointFactory.create_batch(2)
    assert run_example("howto/broadcast.md", "broadcast(").result.created
    assert not run_example("howto/broadcast.md", "broadcast(").result.created
    assert deliver() == [("terms.updated", {"version": 7})] * 2


def test_failed_delivery_becomes_a_dead_letter(run_example, receiver, deliver):
    example = run_example("howto/dead-letters.md", "dead_letter_to")
    endpoints.update(example.endpoint, policy_overrides={"waits": []})
    receiver.always(example.endpoint, reply(400))
    [event] = emit_for("acme")
    deliver()
    [letter] = receiver.to(example.letters)
    headers = headers_of(letter)
    assert headers["webhook-id"] == event.id
    assert headers["x-webhookid"] == example.endpoint.public_id
    assert headers["x-webhookerror"] == "status_4xx"
    assert headers["x-webhookattempts"] == "1"
