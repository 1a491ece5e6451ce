"""The portal's links are large enough for a finger."""

from tests.browser.inspector import PICTURES
from webhooks_app import create_portal_link


def test_navigation_on_a_phone(scene, browser, settings, live_server):
    settings.WEBHOOKS = {**settings.WEBHOOKS, "SITE_URL": live_server.url}
    endpoint = scene.webhook("acme", "Order sync")
    with browser.new_context(viewport={"width": 390, "height": 800}, has_touch=True) as context:
        page = context.new_page()
        page.goto(create_portal_link("acme", page=f"{endpoint.public_id}/").url)
        page.locator(".wh-tabs").wait_for()
        (PICTURES / "portal-touch.png").write_bytes(page.screenshot())
        heights = [link.bounding_box()["height"] for link in page.locator(".wh-chips a, .wh-tabs a").all()]
    assert min(heights) >= 44
