"""A customer searches for an order, and sends the one event that an endpoint lacks."""

from playwright.sync_api import expect

from tests.support.actions.outcomes import LARGE, add, publish
from webhooks_app import create_portal_link, endpoints
from webhooks_app.models import Delivery


def test_customer_sends_a_filtered_event(scene, inspector):
    page = inspector.page
    url = scene.receiver.url("acme")
    warehouse = add(url, description="Warehouse", filter=LARGE)
    add(url, ["order.created"], description="Accounting")
    publish(1001, type="order.created", data={"total": 500})
    event_id = publish(1001)
    publish(1002)
    publish(1001, type="order.shipped", data={"total": 500})
    scene.work()
    page.goto(create_portal_link("acme", permissions=["webhooks:manage"], page="deliveries/").url)
    main = page.get_by_role("main")
    for text in ("999", "1001"):
        page.get_by_label("Search deliveries").fill(text)
        page.get_by_role("button", name="Search", exact=True).click()
        expect(main).to_contain_text("Events are kept for 30 days." if text == "999" else "filter excludes")
        inspector.check(f"portal-search-{text}")
    expect(main.get_by_role("table")).to_have_count(1)
    endpoints.update(warehouse, filter=None)
    page.reload()
    inspector.check("portal-search-send")
    count = Delivery.objects.count()
    main.get_by_role("button", name="Send this event").dblclick()
    expect(main.get_by_role("link", name="order.paid")).to_be_visible()
    assert Delivery.objects.count() == count + 1
    assert Delivery.objects.get(event__public_id=event_id).endpoint == warehouse
