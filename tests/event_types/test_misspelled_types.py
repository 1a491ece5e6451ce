"""A near miss of a registered type is logged once, and the other types of a catalog are not."""

import re
from importlib.resources import files

import pytest
from django.db import transaction

from webhooks_app import emit, emit_many, event_type, event_types
from webhooks_app.core.events.spelling import find_intended_type
from webhooks_app.models import OutboxEntry

pytestmark = pytest.mark.django_db


def emit_twice(name):
    with transaction.atomic():
        emit(name, {"email": "customer@example.com"})
        emit_many([{"type": name, "data": {}}])


@pytest.mark.parametrize(("mode", "count"), [("warn", 1), ("error", 1), ("off", 0)])
def test_misspelled_type_is_logged_once_and_still_sent(settings, caplog, mode, count):
    settings.WEBHOOKS = {**settings.WEBHOOKS, "VALIDATE_EVENTS": mode}
    event_type("order.paid", personal=["email"])
    for name in ("order.paid", "order.payed", "order.shipped"):
        emit_twice(name)
    assert [record.args for record in caplog.records] == [("order.payed", "order.paid")] * count
    assert OutboxEntry.objects.count() == 6


def test_type_that_is_registered_later_is_compared_too(caplog):
    event_type("invoice.sent")
    emit_twice("order.payed")
    for name in ("order.paid", "order.shipped"):
        event_type(name)
        emit_twice("order.payed")
    assert len(caplog.records) == 1


def test_generated_names_do_not_hide_a_later_typo(caplog):
    event_type("order.paid")
    for number in range(3_000):
        event_types.warn_if_misspelled(f"order.{number}.paid", {})
    emit_twice("order.payed")
    assert len(caplog.records) == 1


@pytest.mark.parametrize(
    ("name", "intended"),
    [
        *((name, "order.paid") for name in ("order.payed", "order.piad", "oder.paid", "orders.paid")),
        *((name, "order.paid") for name in ("Order.Paid", "order_paid", "OrderPaid", "orderpaid")),
        ("order.canceled", "order.cancelled"),
        ("order.releted", "order.deleted"),
        ("order.create", "order.created"),
        ("order.fulfiled", "order.fulfilled"),
        ("pullrequest.opened", "pull_request.opened"),
        ("v2.order.creted", "v2.order.created"),
    ],
)
def test_typo_is_recognized(name, intended):
    assert find_intended_type(name, ["invoice.paid", "order.updated", intended]) == intended


@pytest.mark.parametrize(
    "pair",
    [
        ("issues.locked", "issues.unlocked"),
        ("issues.opened", "issues.reopened"),
        ("user.activated", "user.deactivated"),
        ("meter.deactivated", "meter.reactivated"),
        ("check_suite.requested", "check_suite.rerequested"),
        ("user.enabled", "user.disabled"),
        ("customer.subscription.created", "customer.subscription.updated"),
        ("customer.subscription.created", "customer.subscription.deleted"),
        ("v1.billing.meter.created", "v2.billing.meter.created"),
        ("order.paid", "order.paid.v2"),
        ("order.paid", "order.void"),
        ("api.1.12.ready", "api.11.2.ready"),
        ("treasury.inbound_transfer.failed", "treasury.outbound_transfer.failed"),
        ("region.us.down", "region.uk.down"),
        ("_", "order.paid"),
    ],
    ids="/".join,
)
def test_related_types_are_not_typos(pair):
    assert find_intended_type(pair[0], pair[1:]) is None
    assert find_intended_type(pair[1], pair[:1]) is None


def test_stripes_catalog_causes_no_warnings():
    source = (files("stripe") / "params" / "_webhook_endpoint_create_params.py").read_text("utf-8")
    names = set(re.findall(r'"(\w+\.[\w.]+)"', source))
    assert len(names) > 200
    reported = {name for name in names if find_intended_type(name, names - {name})}
    assert not reported
    assert all(find_intended_type(name[:-2] + name[-1], names) for name in names)


def test_closest_type_is_suggested():
    assert find_intended_type("order.paidd", ["order.pain", "order.paid"]) == "order.paid"
