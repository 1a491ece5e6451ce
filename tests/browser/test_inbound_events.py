"""An operator finds the events of a failing handler, and retries them after the fix."""

from datetime import timedelta

from django.utils import timezone
from playwright.sync_api import expect

from tests.support.pages import rows
from webhooks_app.inbound import webhook_handler
from webhooks_app.inbound.processing import process_due


def test_operator_retries_a_failing_event(scene, inspector, operator, settings):
    settings.WEBHOOKS = {**settings.WEBHOOKS, "INBOUND_SECRETS": {"stripe": "whsec_1"}}
    next_at = timezone.now() + timedelta(hours=12)
    event = rows.inbound(
        event_id="evt_1NG8Du2eZvKYlo2CUI79vXWy",
        attempts=9,
        error="KeyError in shop.webhooks.add_credit",
        next_at=next_at,
    )
    for _ in range(3):
        rows.inbound(type="charge.succeeded", state="processed", attempts=1, next_at=None)
    page = inspector.page
    results = page.locator("#result_list tbody tr")
    page.goto("/admin/webhooks_app/inboundevent/")
    operator.logs_in()
    expect(results).to_have_count(4)
    inspector.check("inbound-events")
    page.set_viewport_size({"width": 1280, "height": 800})
    for column in ("number", "attempts"):
        expect(results.last.locator(f".field-{column}")).to_be_in_viewport(ratio=0.99)

    for term in (f"inbound event {event.pk}", "invoice.paid", ""):
        page.locator("#searchbar").fill(term)
        with page.expect_navigation():
            page.locator("#searchbar").press("Enter")
        expect(results).to_have_count(1 if term else 4)
    page.get_by_role("link", name="Failing").click()
    expect(results).to_contain_text(["KeyError"])
    results.get_by_role("checkbox").check()
    page.locator("select[name=action]").select_option(label="Process again")
    page.locator("button[name=index]").click()
    expect(page.get_by_text("Action completed for 1 item.")).to_be_visible()
    inspector.check("inbound-event-retried")

    webhook_handler("stripe")(lambda webhook: None)
    process_due()
    page.reload()
    expect(results).to_have_count(0)
    page.goto(f"/admin/webhooks_app/inboundevent/{event.pk}/change/")
    operator.reads("Processed", "Number")
    inspector.check("inbound-event")

    page.get_by_role("button", name="Process again").click()
    operator.reads("1 selected event has already been processed.")
    inspector.check("inbound-event-confirmation")
    page.get_by_role("button", name="Process 1 event").click()
    operator.reads("Action completed for 1 item.", "Pending")
