"""Customers and operators preview a payload filter before they save it."""

from typing import Any

import pytest
from playwright.sync_api import expect

from tests.browser.inspector import Inspector
from tests.browser.operator import Operator
from tests.browser.scene import Scene
from webhooks_app.models import Endpoint

from .customer import Customer, catalog

__all__ = ["catalog"]


@pytest.mark.parametrize("site", ["portal", "admin"])
def test_preview_and_save(
    scene: Scene, inspector: Inspector, operator: Operator, live_server: Any, site: str
) -> None:
    scene.webhook("acme", "Order sync")
    scene.orders("acme", 1, 2, 3)
    page, endpoint = inspector.page, Endpoint.objects.get()
    if site == "portal":
        Customer(page, live_server.url)
        page.goto(f"/portal/{endpoint.public_id}/settings/")
    else:
        operator.opens_the_overview()
        operator.logs_in()
        page.goto(f"/admin/webhooks_app/endpoint/{endpoint.pk}/change/?tab=settings")
    for title in ("Advanced options", "Filters", "Filter examples"):
        page.get_by_text(title, exact=True).click()
    for name, result in [("$above", "data.order/$above: must be"), ("$gt", "2 of 3")]:
        page.get_by_label("Payload filter").fill(f'{{"data.order": {{"{name}": 1}}}}')
        page.get_by_role("button", name="Preview with recent events").click()
        expect(page.locator("#filter-preview")).to_contain_text(result)
    expect(page.locator("#filter-preview")).to_contain_text("is 1, but must be")
    inspector.check(f"filters-{site}")
    with page.expect_navigation():
        page.get_by_role("button", name="Save").first.click()
    assert Endpoint.objects.get().filter == {"data.order": {"$gt": 1}}
