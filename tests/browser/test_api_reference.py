"""The API reference renders without a CDN, and its links lead to the right section."""

from playwright.sync_api import expect

from tests.browser.inspector import MEASURE_OVERFLOW, PICTURES, WIDTHS, find_violations
from tests.support.api.client import ROOT
from tests.support.timeouts import TIMEOUT_SECONDS


def test_operation_has_a_curl_example(inspector):
    page = inspector.page
    page.goto(f"{ROOT}/docs/#createWebhook")
    operation = page.locator('[id="operation/createWebhook"]')
    expect(operation).to_be_in_viewport(timeout=TIMEOUT_SECONDS * 1000)
    operation.get_by_role("tab", name="curl").click()
    expect(operation).to_contain_text('curl -X POST "$API_URL/v1/webhooks"')
    for width in WIDTHS:
        page.set_viewport_size({"width": width, "height": 900})
        operation.evaluate("element => element.scrollIntoView()")
        (PICTURES / f"api-reference_{width}.png").write_bytes(page.screenshot())
        assert page.evaluate(MEASURE_OVERFLOW) == 0
    inspector.problems += find_violations(page.main_frame, "light")


def test_error_response_links_to_its_description(inspector, client):
    inspector.page.goto(client.get(f"{ROOT}/missing").json()["type"])
    expect(inspector.page.locator("#route_not_found")).to_be_in_viewport(timeout=TIMEOUT_SECONDS * 1000)


def test_version_for_customers_has_the_product_name(inspector, configure):
    configure(PRODUCT_NAME="Acme Pay")
    page = inspector.page
    for path, count in (("docs/", 1), ("docs/customers/", 0)):
        page.goto(f"{ROOT}/{path}")
        expect(page.locator("h1").first).to_contain_text("Acme Pay Webhooks API")
        expect(page.locator('[id="operation/listEventSamples"]')).to_have_count(1)
        expect(page.locator('[id="operation/createBroadcast"]')).to_have_count(count)
    (PICTURES / "api-reference_customers.png").write_bytes(page.screenshot())
