"""Support staff and a customer find out why an endpoint did not get an order."""

from django.contrib.auth.models import Permission, User
from django.urls import reverse
from playwright.sync_api import expect

from tests.browser.operator import NAME, PASSWORD, Operator
from tests.support.actions.outcomes import add, build_every_reason, publish, record
from webhooks_app import create_portal_link, endpoints
from webhooks_app.pages.outcomes import REASON_MESSAGES
from webhooks_app.worker import inline

# The Support role of docs/howto/admin.md.
SUPPORT = (
    *("view_endpoint", "view_event", "view_delivery", "view_attempt", "view_job", "view_auditentry"),
    "change_endpoint",
)


def test_support_finds_each_reason_one_click_after_the_search(scene, inspector):
    page = inspector.page
    cases = build_every_reason(scene.receiver.url("acme"))
    del cases["environment"]  # The admin omits other environments.
    inline.deliver([endpoint.pk for endpoint in endpoints.list()])
    user = User.objects.create_user(NAME, password=PASSWORD, is_staff=True)
    user.user_permissions.set(Permission.objects.filter(codename__in=SUPPORT))
    support = Operator(page)
    support.opens_the_overview()
    support.logs_in()
    for reason, (_, number, name) in cases.items():
        support.opens_the_overview()
        page.get_by_label("Search deliveries and customers").fill(f"acme {number}")
        page.get_by_role("button", name="Search", exact=True).click()
        if reason == "disabled":
            support.reads("Delivered", "Missed by Hook disabled")
            inspector.check("outcomes-search")
        support.opens("This event at all endpoints" if number in (1001, 1002) else "order.paid")
        row = page.get_by_role("row").filter(has=page.get_by_role("link", name=name, exact=True))
        expect(row).to_contain_text(str(REASON_MESSAGES[reason]))
        if reason in ("disabled", "quarantined"):
            inspector.check(f"outcomes-{reason}")
    page.goto("/admin/webhooks_app/event/?q=acme")
    inspector.check("outcomes-events")
    page.goto("/admin/webhooks_app/delivery/?q=order.paid")
    inspector.check("outcomes-deliveries")
    page.goto("/admin/webhooks_app/event/?q=1001")
    support.opens("order.paid")
    page.get_by_role("link", name="Send this event").first.click()
    inspector.check("outcomes-send")
    page.get_by_role("button", name="Send", exact=True).click()
    support.reads("The event is queued.")
    event_id = record()
    page.goto(reverse("admin:webhooks_app_event_waiting", args=[event_id]))
    support.reads(f"Event ID: {event_id}")
    inspector.check("outcomes-waiting")


def test_customer_finds_the_reason_and_recovers(scene, inspector):
    page = inspector.page
    url = scene.receiver.url("acme")
    warehouse = add(url, description="Warehouse", enabled=False)
    add(url, description="Large orders", filter={"data.total": {"$gte": 100}})
    publish(1001)
    scene.work()
    page.goto(create_portal_link("acme", permissions=["webhooks:manage"], page="deliveries/").url)
    page.get_by_label("Search deliveries").fill("1001")
    page.get_by_role("button", name="Search", exact=True).click()
    main = page.get_by_role("main")
    expect(main).to_contain_text("total is 12, but must be at least 100.")
    expect(main).to_contain_text("The endpoint was disabled at the time.")
    inspector.check("outcomes-portal")
    main.get_by_role("button", name="Enable").click()
    main.get_by_role("link", name="Missed events").first.click()
    expect(main).to_contain_text("The endpoint was disabled at the time.")
    assert endpoints.get(warehouse).state.enabled
    inspector.check("outcomes-portal-missed")
