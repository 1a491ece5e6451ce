"""The pages about an endpoint's payload versions and retired types."""

import json

from tests.support.pages.admin import list_url, page_url
from tests.support.renamed_fields import NEW, OLD, deploy
from webhooks_app import endpoints, event_type, event_types

from .customer import HOME, Customer


def test_versions_and_retired_types_are_shown(inspector, scene, operator, live_server, settings, monkeypatch):
    settings.WEBHOOKS = {
        **settings.WEBHOOKS,
        "ACTOR_RESOLVER": "tests.support.pages.portal_fixtures.actor_of",
    }
    monkeypatch.setattr(event_types, "_types", {})
    event_type("order.paid")
    endpoint = endpoints.pin(scene.webhook("acme", "Orders"), "order.paid", 1)
    endpoints.update(endpoint, event_types=["order.*", "invoice.created"])
    event_types._types.clear()
    event_type("order.paid", version=2)
    event_type("order.partially_refunded", version=2)
    event_type("invoice.created", title="Invoice created", retired=True)
    details = ("invoice.created (retired)", "order.paid: version 1 of 2")
    scene.work()

    operator.opens_the_overview()
    operator.logs_in()
    operator.goes_to(page_url("endpoint", endpoint.pk))
    operator.reads(*details)
    inspector.check("admin-versions")
    operator.goes_to(f"{list_url('endpoint')}event-types/")
    operator.reads("(retired)")
    inspector.check("admin-retired-type")

    customer = Customer(inspector.page, live_server.url)
    customer.page.goto(f"{HOME}{endpoint.public_id}/?period=24h")
    customer.reads(*details)
    inspector.check("portal-versions")
    customer.page.goto(f"{HOME}{endpoint.public_id}/settings/")
    customer.reads("Retired")
    inspector.check("portal-retired-type")


def test_customer_tries_a_version_and_switches(inspector, scene, live_server, configure):
    configure(ACTOR_RESOLVER="tests.support.pages.portal_fixtures.actor_of")
    deploy(1, configure)
    endpoint = scene.webhook("acme", "Orders")
    endpoints.update(endpoint, filter={"data.total": OLD["total"]})
    deploy(2, configure)
    endpoints.pin_subscribers("order.paid", 1, only=True)

    def read_last_request():
        body = json.loads(scene.receiver.at("acme")[-1].body)
        return body["type_version"], body["data"]

    scene.orders("acme", 1, data=NEW)
    customer = Customer(inspector.page, live_server.url)
    customer.page.goto(f"{HOME}{endpoint.public_id}/")
    customer.presses("Versions")
    customer.reads("Version 1 In use", '"amount"', 'The payload filter tests the field "total"')
    inspector.check("portal-version-choice")

    customer.presses("Send example of version 2")
    customer.reads("Example order.paid event delivered", "type_version")
    assert read_last_request() == (2, NEW)
    inspector.check("portal-version-example")
    scene.orders("acme", 2, data=NEW)
    assert read_last_request() == (1, OLD)

    endpoints.update(endpoint, filter=None)
    customer.presses("Compare and switch versions")
    customer.presses("Switch to version 2")
    customer.reads("Version 2 In use", "Switch to version 1")
    inspector.check("portal-version-switched")
    scene.orders("acme", 3, data=NEW)
    assert read_last_request() == (2, NEW)
