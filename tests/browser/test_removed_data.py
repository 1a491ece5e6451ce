"""An operator erases a person's data, and pages say that old payloads are gone."""

from datetime import timedelta

from django.utils import timezone

from tests.support.pages.admin import list_url, page_url
from tests.support.pipeline.factories import emit_for
from webhooks_app.actions.retention.prune import prune
from webhooks_app.models import Delivery
from webhooks_app.worker import inline

from .customer import Customer, catalog

__all__ = ["catalog"]


def test_erasure_states_its_scope(scene, operator, inspector):
    for tenant in ("acme", "birch"):
        emit_for(tenant, owner=("user", 9))
    page = inspector.page
    operator.opens_the_overview()
    operator.logs_in()
    operator.goes_to(list_url("event"))
    operator.opens("Erase payloads")
    page.get_by_label("Owners").fill("user/9\nOrder/7")
    inspector.check("erasure-form")
    page.get_by_role("button", name="Count").click()
    scope = "This covers all tenants. Tenants with matching events: 2."
    operator.reads(scope, "These match no event: Order/7.", "Payloads to erase: 2.")
    inspector.check("erasure-count")
    page.get_by_role("button", name="Erase").click()
    operator.reads("Waiting to start.")
    inline.run_jobs()
    page.reload()
    operator.reads("2 of 2 erased", scope, "Owners and event IDs that match no event: 1.")
    inspector.check("erasure-job")


def test_delivery_outlasts_its_payload(scene, operator, inspector, live_server, settings):
    settings.WEBHOOKS = {**settings.WEBHOOKS, "PAYLOAD_RETENTION_DAYS": 3}
    scene.webhook("acme", "Order sync")
    emit_for("acme", subject="Order 1", occurred_at=timezone.now() - timedelta(days=4))
    scene.work()
    prune()
    delivery = Delivery.objects.get()
    customer = Customer(inspector.page, live_server.url)
    inspector.page.goto(f"/portal/deliveries/{delivery.public_id}/")
    customer.reads("Order 1", "The event's data is no longer stored", "This delivery cannot be resent.")
    inspector.check("removed-payload-portal")
    inspector.page.context.clear_cookies()
    operator.opens_the_overview()
    operator.logs_in()
    operator.goes_to(page_url("delivery", delivery.pk))
    operator.reads("The event's data is no longer stored")
    inspector.check("removed-payload-admin")
