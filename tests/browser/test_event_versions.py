"""The pages of an endpoint that is pinned and subscribes to a retired type."""

from tests.support.pages.admin import list_url, page_url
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
