"""A developer picks a framework, and sees only its code."""

import pytest
from playwright.sync_api import expect

from webhooks_app import endpoints

from .customer import Customer, catalog
from .inspector import MEASURE_OVERFLOW, PICTURES

__all__ = ["catalog"]

COUNT_SCROLLING = "blocks => blocks.filter(block => block.scrollWidth > block.clientWidth).length"


@pytest.mark.parametrize("has_scripts", [True, False])
@pytest.mark.parametrize("width", [1280, 375])
def test_picking_by_keyboard(scene, browser, live_server, width, has_scripts):
    options = {"viewport": {"width": width, "height": 900}, "java_script_enabled": has_scripts}
    with browser.new_context(base_url=live_server.url, **options) as context:
        page = Customer(context.new_page(), live_server.url).page
        scene.work()
        page.goto("/portal/security/")
        page.get_by_role("link", name="If your server rejects the signature").focus()
        page.keyboard.press("Tab")
        radios = page.get_by_role("radio").all()
        assert len(radios) == 11
        shown = page.locator("[data-stack]:visible")
        for radio in radios:
            expect(radio).to_be_focused()
            expect(radio).to_be_checked()
            expect(shown).to_have_attribute("data-stack", radio.get_attribute("value"))
            if radio.get_attribute("value") == "other":
                expect(shown.get_by_role("link")).to_contain_text("Standard Webhooks library")
            else:
                expect(shown.locator("pre").first).to_have_css("white-space", "pre")
            assert page.evaluate(MEASURE_OVERFLOW) == 0
            # On a phone, each block scrolls by itself.
            assert width < 1280 or shown.locator("pre").evaluate_all(COUNT_SCROLLING) == 0
            page.keyboard.press("ArrowDown")
        for _ in range(3):
            page.keyboard.press("ArrowDown")
        PICTURES.mkdir(parents=True, exist_ok=True)
        (PICTURES / f"picker_{width}_scripts_{has_scripts}.png").write_bytes(page.screenshot(full_page=True))
        page.keyboard.press("Tab")
        expect(page.locator("[data-stack=express] :focus")).to_have_count(1)


def test_picking_keeps_the_new_secret_on_the_page(scene, inspector, live_server):
    endpoint = scene.webhook("acme", "Warehouse")
    customer = Customer(inspector.page, live_server.url)
    page = customer.page
    page.goto(f"/portal/{endpoint.public_id}/secret/")
    customer.presses("Rotate secret")
    page.locator("summary", has_text="Verify signatures").click()
    page.get_by_label("Spring Boot").check()
    expect(page.get_by_text("class WebhookController")).to_be_visible()
    expect(page.locator(".wh-once")).to_be_visible()
    assert page.locator("[data-stack]:visible pre").evaluate_all(COUNT_SCROLLING) == 0
    inspector.check("picker-secret")


def test_code_is_folded_above_the_test_button(scene, browser, live_server):
    endpoint = scene.webhook("acme", "Warehouse")
    options = {"viewport": {"width": 1280, "height": 1000}, "java_script_enabled": False}
    with browser.new_context(base_url=live_server.url, **options) as context:
        customer = Customer(context.new_page(), live_server.url)
        page = customer.page
        page.goto(f"/portal/{endpoint.public_id}/secret/")
        customer.presses("Rotate secret")
        button = page.get_by_role("button", name="Send test event")
        expect(button).to_be_visible()
        assert button.bounding_box()["y"] < 900
        page.locator("summary", has_text="Verify signatures").press("Enter")
        expect(page.get_by_text("def receive_webhook").first).to_be_visible()


def test_choosing_an_endpoint(scene, inspector, live_server):
    scene.webhook("acme", "Warehouse")
    url = scene.receiver.url("acme")
    endpoints.create(url, ["order.*"], tenant="acme", description="Order sync", signing=["v2a"])
    customer = Customer(inspector.page, live_server.url)
    page = customer.page
    page.goto("/portal/security/")
    inspector.check("picker-schemes")
    page.get_by_label("Endpoint", exact=True).select_option(label="Order sync")
    customer.presses("Show the code")
    headings = page.locator("[data-stack]:visible h3")
    expect(headings).to_have_text(["Standard Webhooks with a public key (v2a)", "Handler"])
    inspector.check("picker-endpoint")
