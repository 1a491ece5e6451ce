"""A customer reports that events from three days ago never arrived, and support staff recover them."""

from datetime import timedelta

from django.db.models import F
from django.utils import timezone
from playwright.sync_api import expect

from tests.browser.scene import OPERATOR
from tests.support.pages.admin import list_url, page_url
from webhooks_app.actions.endpoints.lifecycle import disable, enable
from webhooks_app.models import ApiKey, Attempt, AuditEntry, Delivery, Downtime, Endpoint, Event, Tenant

TENANT = "eu/Müller & Söhne"
THREE_DAYS = timedelta(days=3)


def move_into_the_past(model, *fields):
    model.objects.update(**{field: F(field) - THREE_DAYS for field in fields})


def miss_three_orders(scene):
    """Disable an endpoint for a while three days ago. It has worked since then."""
    endpoint = scene.webhook("mueller", "Order sync")
    Endpoint.objects.update(tenant_id=TENANT)
    AuditEntry.objects.update(tenant_id=TENANT)
    endpoint.refresh_from_db()
    disable(OPERATOR, endpoint)
    scene.orders(TENANT, 4711, 4712, 4713)
    enable(OPERATOR, endpoint)
    move_into_the_past(Endpoint, "created_at")
    move_into_the_past(Event, "occurred_at", "recorded_at", "fanned_out_at")
    move_into_the_past(Downtime, "since", "until")
    move_into_the_past(AuditEntry, "created_at")
    scene.orders(TENANT, 4801, 4802)


def test_events_missed_three_days_ago(scene, operator, inspector):
    page = inspector.page
    miss_three_orders(scene)
    assert not Tenant.objects.exists()
    operator.opens_the_overview()
    operator.logs_in()
    inspector.check("support-overview")
    page.get_by_label("Search deliveries and customers").fill(TENANT)
    page.get_by_role("button", name="Search", exact=True).click()
    operator.reads("3 events were missed", "Order sync", "order 4711", "Never sent", "Endpoint disabled")
    inspector.check("customer")
    customer_url = page.url

    operator.opens("24 hours")
    operator.reads("The missed events occurred outside this period.")
    operator.opens("Deliveries in this period")
    operator.reads("order 4801")
    inspector.check("deliveries-in-range")
    page.go_back()
    then = timezone.localtime() - THREE_DAYS
    page.get_by_label("Since").fill(f"{then - timedelta(hours=6):%Y-%m-%dT%H:%M}")
    page.get_by_label("Until").fill(f"{then + timedelta(hours=6):%Y-%m-%dT%H:%M}")
    page.get_by_role("button", name="Show", exact=True).click()
    operator.opens("Recover this period")
    page.get_by_role("button", name="Count", exact=True).click()
    operator.reads("Selected deliveries: 3.")
    page.get_by_role("button", name="Recover", exact=True).click()
    operator.reads("The job has started")
    scene.work()
    assert Delivery.objects.filter(state="delivered").count() == 5

    page.goto(customer_url)
    operator.reads("No missed events.", "Recovery started")
    operator.opens("Create portal link")
    page.get_by_role("button", name="Create link").click()
    operator.reads("This link opens the portal")
    assert ApiKey.objects.get().scope_id == TENANT
    page.goto(list_url("tenant"))
    operator.opens("Customers")
    operator.reads(TENANT)
    inspector.check("customers")


def test_new_api_key_can_be_copied_and_records_are_readable(scene, operator, inspector):
    page = inspector.page
    page.context.grant_permissions(["clipboard-read", "clipboard-write"])
    scene.webhook("acme", "Order sync")
    scene.orders("acme", 1)
    operator.opens_the_overview()
    operator.logs_in()
    page.goto(list_url("apikey") + "add/")
    page.get_by_label("Scope").select_option("tenant")
    page.get_by_label("Tenant or partner ID").fill("acme")
    page.get_by_label("Everything except sending and erasing events").check()
    page.get_by_role("button", name="Save", exact=True).click()
    page.get_by_role("button", name="Copy").click()
    expect(page.get_by_role("button", name="Copied")).to_be_visible()
    assert page.evaluate("navigator.clipboard.readText()") == page.locator(".wh-once").inner_text()
    inspector.check("new-api-key")

    page.goto(list_url("apikey"))
    inspector.check("api-keys")
    for model in (Event, Attempt):
        page.goto(page_url(model._meta.model_name, model.objects.get().pk))
        inspector.check(model._meta.model_name)
