"""The manual's pictures, taken after a simulated day. `make browser PICTURES=1` copies them to the manual."""

from datetime import timedelta
from itertools import count
from random import Random

import pytest
from django.db import transaction
from django.utils import timezone

from tests.browser.customer import HOME, Customer, catalog
from tests.support.pipeline.fixtures import clock, receiver, wait
from tests.support.pipeline.receiver import reply
from webhooks_app import create_endpoint, emit, event_type
from webhooks_app.worker.sweep import run_sweep

__all__ = ["catalog", "clock", "receiver", "wait"]

NAMES = {"acme": "Acme", "birch": "Birch Books", "elm": "Elm Outdoor"}
# The number of orders in each hour, from the afternoon of one day to that of the next.
ORDERS = (9, 8, 7, 6, 5, 4, 3, 2, 1, 1, 1, 1, 1, 2, 3, 5, 7, 9, 11, 10, 9, 10, 11, 8)
LOCKED = reply(500, duration_ms=212, body=b'{"error": "database is locked"}', content_type="application/json")


class Names:
    def names_of(self, tenant_ids):
        return NAMES


@pytest.fixture
def day(scene, settings, clock, wait, receiver):
    """Acme's order sync has failed for an hour, and Elm's endpoint has missed the events of one."""
    settings.WEBHOOKS = {
        **settings.WEBHOOKS,
        "STATIC_HOSTS": {"*.example": ["127.0.0.1"]},
        "TENANCY": f"{__name__}.Names",
        "PRODUCT_NAME": "Example Shop",
    }
    event_type("invoice.created", title="An invoice was issued")
    now = timezone.now()
    clock.ahead = (now + timedelta(days=1)).replace(hour=16, minute=10) - now
    random = Random(1)

    def succeed(request):
        return reply(duration_ms=random.randint(30, 90), body=b"ok")

    def create(tenant, description, url, types, **options):
        endpoint = create_endpoint(url, types, tenant=tenant, description=description, **options).endpoint
        receiver.always(endpoint, succeed)
        return endpoint

    no_retries = {"policy_overrides": {"waits": []}}
    create("acme", "Accounting", "https://books.acme.example/hooks/invoices", ["invoice.*"])
    warehouse = create("acme", "Warehouse", "https://warehouse.acme.example/webhooks", ["order.*"])
    sync = create("acme", "Order sync", "https://erp.acme.example/orders", ["order.paid"], **no_retries)
    elm = create("elm", "Orders", "https://shop.elm.example/webhooks", ["order.*"], **no_retries)
    create("birch", "Fulfillment", "https://api.birch.example/events", ["order.*"])
    responses = {
        9: (warehouse, reply(503)),
        10: (warehouse, succeed),
        17: (elm, LOCKED),
        18: (elm, succeed),
        23: (sync, LOCKED),
    }
    numbers = count(4601)
    for hour, orders in enumerate(ORDERS):
        if hour in responses:
            receiver.always(*responses[hour])
        with transaction.atomic():
            for tenant, share in (("acme", 1), ("elm", 3), ("birch", 4)):
                for _ in range(-(-orders // share)):
                    number = next(numbers)
                    values = {"data": {"order": number, "total": "129.90"}, "subject": f"order {number}"}
                    types = ["order.paid", *random.sample(["order.sent", "invoice.created"], 1)]
                    for name in types if tenant == "acme" else types[:1]:
                        emit(name, tenant=tenant, **values)
        wait(seconds=1)
        wait(minutes=60 if hour < 23 else 20)
        run_sweep("default")
    return lambda: receiver.always(sync, succeed)


def test_pictures(day, inspector, operator, live_server):
    inspector.page.set_viewport_size({"width": 1280, "height": 1100})
    operator.opens_the_overview()
    operator.logs_in()
    operator.reads("1 of 5 endpoints is failing", "Acme's server returned 500", "Working again")
    inspector.save_docs_screenshot("overview", height=730)
    operator.opens("Acme · Order sync")
    operator.reads("Failing since")
    inspector.save_docs_screenshot("webhook", height=800)
    operator.opens_the_newest_failure()
    operator.reads("database is locked")
    inspector.save_docs_screenshot("delivery")
    day()
    operator.opens("Acme · Order sync")
    operator.sends_a_test()
    operator.asks_to_recover()
    operator.reads("Since the first failure")
    inspector.save_docs_screenshot("recover")

    customer = Customer(inspector.page, live_server.url)
    inspector.page.goto(HOME)
    customer.reads("Warehouse", "Accounting", "8 missed")
    inspector.save_docs_screenshot("portal-webhooks")
    customer.presses("Order sync")
    customer.presses("order.paid")
    customer.reads("Attempts", "database is locked")
    inspector.save_docs_screenshot("portal-delivery")
    inspector.page.goto(f"{HOME}add/")
    inspector.save_docs_screenshot("portal-add", height=900)
