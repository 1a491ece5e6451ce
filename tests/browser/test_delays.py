"""A customer turns on debouncing, and an operator cancels a delayed event."""

from datetime import timedelta

from django.utils import timezone
from playwright.sync_api import expect

from tests.support.pipeline.factories import emit_for
from webhooks_app import endpoints
from webhooks_app.models import Delivery, Endpoint
from webhooks_app.worker import inline

from .customer import Customer, catalog

__all__ = ["catalog"]


def test_portal(scene, inspector, live_server, settings):
    settings.WEBHOOKS = {**settings.WEBHOOKS, "PORTAL_OPTIONS": ["debounce"]}
    scene.webhook("acme", "Order sync")
    page, endpoint = inspector.page, Endpoint.objects.get()
    Customer(page, live_server.url)
    page.goto(f"/portal/{endpoint.public_id}/settings/")
    for title in ("Advanced options", "Debouncing"):
        page.locator("summary b").get_by_text(title, exact=True).click()
    page.get_by_label("Quiet period in seconds").fill("600")
    inspector.check("debounce-form")
    with page.expect_navigation():
        page.get_by_role("button", name="Save").first.click()
    assert Endpoint.objects.get().debounce == {"quiet_seconds": 600, "max_seconds": 3_600}
    emit_for("acme", 2, subject="Order 1")
    inline.fan_out()
    endpoints.update(endpoint, debounce=None)
    endpoints.update(endpoint, debounce={"quiet_seconds": 600})
    emit_for("acme", subject="Order 2")
    emit_for("acme", subject="Order 3", deliver_at=timezone.now() + timedelta(days=2))
    scene.work()
    page.goto(f"/portal/{endpoint.public_id}/")
    for text in ("Superseded by a newer event.", "Waiting for newer events.", "scheduled for later."):
        expect(page.locator("table")).to_contain_text(text)
    expect(page.locator(".wh-banner:visible")).to_have_count(0)
    inspector.check("delays-portal")
    page.locator("tr", has_text="Order 3").get_by_role("link").click()
    expect(page.locator("section.wh-banner")).to_contain_text("scheduled for later. Next attempt")
    inspector.check("delayed-delivery-portal")


def test_admin(scene, inspector, operator):
    scene.webhook("acme", "Order sync")
    (ref,) = emit_for("acme", deliver_at=timezone.now() + timedelta(days=2))
    inline.run()
    page = inspector.page
    operator.opens_the_overview()
    operator.logs_in()
    page.goto("/admin/webhooks_app/event/")
    operator.reads("Scheduled for")
    page.get_by_label(f"Select {ref.id}").check()
    inspector.check("delayed-events-admin")
    page.locator("select[name=action]").select_option("cancel_selected")
    with page.expect_navigation():
        page.locator("button[name=index]").click()
    inspector.check("cancel-delayed-events-admin")
    with page.expect_navigation():
        page.get_by_role("button", name="Cancel 1").click()
    inline.run()
    page.goto(f"/admin/webhooks_app/delivery/{Delivery.objects.get().pk}/change/")
    operator.reads("The event was canceled.")
    inspector.check("canceled-delivery-admin")
