"""A customer downloads the document of the event types, and finds the command for a language."""

import json

from .customer import Customer, catalog

__all__ = ["catalog"]


def test_download_and_commands(scene, inspector, live_server):
    scene.work()
    customer = Customer(inspector.page, live_server.url)
    page = customer.page
    page.goto("/portal/events/")
    inspector.check("event-types-closed")
    page.locator("summary", has_text="Generate types for your code").press("Enter")
    customer.reads("npx openapi-typescript")
    with page.expect_download() as download:
        page.get_by_role("link", name="Download webhook-events.json").click()
    assert download.value.suggested_filename == "webhook-events.json"
    assert "order.paid" in json.loads(download.value.path().read_bytes())["webhooks"]

    page.locator("summary", has_text="Go").press("Enter")
    customer.reads("-g go")
    assert not page.get_by_text("npx openapi-typescript").is_visible()
    inspector.check("event-types-generate")
