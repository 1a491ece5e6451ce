"""A customer and an operator send the existing rows to an endpoint."""

import pytest
from django.contrib.auth.models import User

from tests.support.pages.admin import page_url
from webhooks_app import connect_model
from webhooks_app.worker import inline

from .customer import HOME, Customer, catalog

__all__ = ["catalog"]


@pytest.fixture
def endpoint(scene):
    """Users stand for orders. The first cannot be serialized, and the second is a draft."""
    User.objects.bulk_create(User(username=number, last_name="acme") for number in range(12))
    connect_model(
        User,
        events={"created": "order.paid"},
        serializer=lambda user: {"total": 100 // int(user.username)},
        condition=lambda user: user.last_name and user.username != "1",
        tenant="last_name",
        backfill=True,
    )
    return scene.webhook("acme", "Order sync")


def test_customer(endpoint, scene, inspector, live_server, settings):
    customer = Customer(inspector.page, live_server.url)
    customer.page.goto(f"{HOME}{endpoint.public_id}/")
    customer.page.get_by_text("Actions", exact=True).click()
    customer.page.get_by_role("link", name="Backfill existing data").click()
    customer.reads("order.paid", "12")
    inspector.check("portal-backfill")
    customer.presses("Start backfill")
    customer.reads("Backfill in progress", "0 of 12 queued")
    inline.run_jobs()
    customer.reads("Backfill finished", "10 of 12 queued", "Skipped: 1.", "error on our side: 1.")
    inspector.check("portal-backfill-finished")
    settings.LANGUAGE_CODE = "ar"
    customer.page.goto(f"{HOME}{endpoint.public_id}/backfill/")
    inspector.check("portal-backfill-ar")


def test_operator(endpoint, operator, inspector):
    operator.opens_the_overview()
    operator.logs_in()
    operator.goes_to(page_url("endpoint", endpoint.pk))
    inspector.page.get_by_role("link", name="Backfill existing data").click()
    inspector.page.get_by_role("button", name="Count").click()
    operator.reads("order.paid: 12")
    inspector.check("backfill-count")
    inspector.page.get_by_role("button", name="Start backfill").click()
    operator.reads("0 of 12 queued")
    inline.run_jobs()
    operator.reads("10 of 12 queued")
    inspector.check("backfill-job")
