"""The examples on model events."""

import json
import subprocess
import sys
from contextlib import nullcontext
from types import SimpleNamespace

import pytest
from django.contrib.auth.models import User, update_last_login
from django.core import serializers
from django.db import transaction
from django.db.models import Count
from django.db.models.signals import post_save, pre_save
from django.utils import timezone, translation
from rest_framework import serializers as drf

from tests.support.connect.model_events import connect, events
from tests.support.manual import DOCS, read_examples
from tests.support.pipeline.driving import in_threads
from tests.support.pipeline.factories import EndpointFactory
from webhooks_app import suppress_model_events
from webhooks_app.exceptions import InvalidEvent

PROGRAM = """
import json, sys, django
from django.conf import settings

sys.path.append(sys.argv[1])
settings.configure(
    INSTALLED_APPS=["django.contrib.contenttypes", "django.contrib.auth", "shop", "webhooks_app"],
    DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}},
    WEBHOOKS={"QUEUE": "poll"},
)
from webhooks_app import connect_django_webhook_models, event_type, on_event
django.setup()
event_type("order.paid")
on_event("order.*")(print)
connect_django_webhook_models(["auth.Group"])

from django.contrib.auth.models import User
from django.core.management import call_command
from shop.models import Order
from webhooks_app.models import OutboxEntry

call_command("makemigrations", "shop", verbosity=0, skip_checks=True)
call_command("migrate", verbosity=0, skip_checks=True)
order = Order.objects.create(customer=User.objects.create(pk=7), total=5)
order.lines.create(sku="pen")
order.delete()
print(json.dumps([json.loads(bytes(entry.body)) for entry in OutboxEntry.objects.order_by("pk")]))
"""


@pytest.fixture
def connected(shop, customer, run_example, start_app):
    """Connect the models, and subscribe the customer to their events."""
    run_example("howto/model-events.md", "# shop/serializers.py")
    start_app(run_example("howto/model-events.md", "# shop/apps.py"))
    EndpointFactory(tenant_id=str(customer.pk), ordering="fifo")


@pytest.mark.long
def test_first_example_works_in_a_new_project(tmp_path):
    """The example and the program also import the functions for `ready()` before the models are loaded."""
    for example in read_examples("howto/model-events.md", "python"):
        if example.path:
            example.write(tmp_path)
    (tmp_path / "shop" / "__init__.py").touch()
    command = [sys.executable, "-c", PROGRAM, str(tmp_path)]
    result = subprocess.run(command, cwd=DOCS.parent, capture_output=True, text=True, check=False)
    assert result.returncode == 0, result.stderr
    sent = [
        (event["type"], event["tenant_id"], event["sequence"], event["data"])
        for event in json.loads(result.stdout)
    ]
    order = {"id": 1, "status": "open", "total": "5.00", "email": ""}
    assert sent == [
        ("order.created", "7", 1, {**order, "lines": []}),
        ("order.updated", "7", 2, {**order, "lines": [{"id": 1, "sku": "pen"}]}),
        ("order.deleted", "7", 3, {**order, "lines": [{"id": 1, "sku": "pen"}]}),
    ]


def test_writes_of_a_transaction_emit_one_event(connected, run_example, customer, deliver):
    order = run_example("howto/model-events.md", "def place_order").place_order(customer, ["pen", "ink"])
    [(name, data), placed] = deliver()
    assert (name, data["id"], len(data["lines"])) == ("order.created", order.pk, 2)
    assert placed == ("order.placed", {"id": order.pk})


def test_new_address_updates_the_orders_but_a_login_does_not(connected, shop, customer, deliver):
    shop.Order.objects.create(customer=customer)
    deliver()
    update_last_login(None, customer)
    assert deliver() == []
    customer.email = "new@example.com"
    customer.save()
    assert [(name, data["email"]) for name, data in deliver()] == [("order.updated", "new@example.com")]


def test_closing_an_account_emits_one_event(connected, run_example, shop, customer, settings):
    with suppress_model_events():
        shop.Order.objects.bulk_create(shop.Order(customer=customer) for _ in range(3))
    settings.WEBHOOKS = {**settings.WEBHOOKS, "REQUIRE_TENANT": True}  # As in the guide.
    expected = [("account.closed", {"customer_id": customer.pk})]
    run_example("howto/model-events.md", "def close_account").close_account(customer)
    assert (shop.Order.objects.count(), events()) == (0, expected)


def test_bulk_update_emits_for_the_changed_rows(connected, run_example, shop, customer, deliver):
    order = shop.Order.objects.create(customer=customer)
    shop.Order.objects.create(customer=customer, status="paid")
    deliver()
    run_example("howto/model-events.md", "def expire_open_orders").expire_open_orders()
    assert [(name, data["id"], data["status"]) for name, data in deliver()] == [
        ("order.updated", order.pk, "expired")
    ]


def test_raw_sql_is_reported(connected, run_example, shop, customer, deliver):
    order = shop.Order.objects.create(customer=customer, total="1.25")
    shop.Order.objects.create(customer=customer, total=2)
    deliver()
    run_example("howto/model-events.md", "def round_totals").round_totals()
    assert [(name, data["id"], data["total"]) for name, data in deliver()] == [
        ("order.updated", order.pk, "1.00")
    ]


def test_imported_order_is_not_sent(connected, run_example, shop, customer, deliver):
    run_example("howto/model-events.md", "def import_old_order").import_old_order(customer, "paid")
    assert (shop.Order.objects.get().status, deliver()) == ("paid", [])


def test_receiver_emits_for_raw_saves(connected, run_example, shop, customer, deliver, request):
    def save_raw(status):
        rows = [{"model": "shop.order", "pk": 7, "fields": {"customer": customer.pk, "status": status}}]
        next(serializers.deserialize("python", rows)).save()
        return [(name, data["status"]) for name, data in deliver()]

    example = run_example("reference/model-events.md", "def emit_raw_save")
    request.addfinalizer(lambda: pre_save.disconnect(example.emit_raw_save, shop.Order))
    request.addfinalizer(lambda: post_save.disconnect(example.emit_raw_save, shop.Order))
    assert save_raw("open") == [("order.created", "open")]
    assert save_raw("paid") == [("order.updated", "open"), ("order.updated", "paid")]


def test_task_finds_its_row_from_another_connection(
    connected, run_example, shop, customer, monkeypatch, request
):
    found = []

    def delay(pk):
        found.extend(in_threads(shop.Order.objects.filter(pk=pk).exists))

    tasks = SimpleNamespace(send_confirmation=SimpleNamespace(delay=delay))
    monkeypatch.setitem(sys.modules, "shop.tasks", tasks)
    example = run_example("howto/model-events.md", "def confirm_order")
    request.addfinalizer(lambda: post_save.disconnect(example.confirm_order, shop.Order))
    shop.Order.objects.create(customer=customer)
    assert found == [True]


def test_reloaded_annotations_are_current(shop, customer, run_example):
    shop.Order.objects.create(customer=customer)
    example = run_example("reference/model-events.md", "def serialize_summary")
    connect(example.serialize_summary, shop.Order, related=["lines"])
    order = shop.Order.objects.annotate(line_count=Count("lines")).get()
    with transaction.atomic():
        order.save()
        order.lines.create(sku="pen")
    assert events() == [("updated", {"id": order.pk, "line_count": 1})]


def test_data_does_not_depend_on_the_editor(shop, customer, run_example):
    class OrderWithLabels(run_example("howto/model-events.md", "# shop/serializers.py").OrderSerializer):
        def to_representation(self, order):
            joined = drf.DateTimeField().to_representation(order.customer.date_joined)
            return {"label": str(User._meta.verbose_name), "zone": joined[-1]}

    example = run_example("reference/model-events.md", "def serialize_order")
    example.OrderSerializer = OrderWithLabels
    connect(example.serialize_order, shop.Order)
    with translation.override("de"), timezone.override("Europe/Berlin"):
        shop.Order.objects.create(customer=customer)
    assert events() == [("created", {"label": "user", "zone": "Z"})]


@pytest.mark.parametrize("has_remedy", [False, True])
def test_schema_accepts_a_retired_choice(shop, customer, run_example, settings, has_remedy):
    settings.WEBHOOKS = {**settings.WEBHOOKS, "VALIDATE_EVENTS": "error"}
    shop.Order._meta.get_field("status").choices = [("open", "Open")]
    serializer = run_example("howto/model-events.md", "# shop/serializers.py").OrderSerializer
    if has_remedy:
        serializer = run_example(
            "reference/model-events.md", "class OrderEventSerializer"
        ).OrderEventSerializer
    connect(serializer, shop.Order, register_types=True)
    with nullcontext() if has_remedy else pytest.raises(InvalidEvent, match="status"):
        shop.Order.objects.create(customer=customer, status="retired")
    assert len(events()) == has_remedy
