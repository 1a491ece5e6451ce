"""A customer adds an endpoint, fixes its failures and recovers missed events in the portal."""

import re
from typing import Any

import pytest
from playwright.sync_api import Browser, expect

from tests.browser.inspector import Inspector
from tests.browser.scene import BROKEN, HEALTHY, OPERATOR, Scene
from tests.support.manual import find_example
from tests.support.net.receiver import Reply
from tests.support.timeouts import TIMEOUT_SECONDS
from webhooks_app.actions.endpoints.update import update_endpoint
from webhooks_app.models import Endpoint
from webhooks_app.worker.sweep import run_sweep

from .customer import HOME, Customer, OtherSite, catalog, other_site, script

__all__ = ["catalog", "other_site"]


def journey(customer: Customer, scene: Scene, check: Any) -> None:
    """Create and test an endpoint, let deliveries fail, and open the recovery form."""
    scene.work()
    customer.page.goto(HOME)
    customer.reads("No endpoints yet")
    check("empty")
    customer.presses("Add endpoint")
    check("add")
    customer.page.get_by_label("Endpoint URL").fill("http://localhost:8000/hooks")
    customer.presses("Add endpoint")
    customer.reads("The endpoint was not added")
    check("add-error")
    customer.page.get_by_label("Endpoint URL").fill(scene.receiver.url("acme"))
    customer.page.get_by_label("Description").fill("Order sync")
    customer.page.get_by_label("order.paid").check()
    customer.presses("Add endpoint")
    customer.reads("Copy the secret", "whsec_")
    check("secret")
    scene.set_response("acme", BROKEN)
    customer.presses("Send test event")
    customer.reads("Your server returned 500", "database is locked")
    check("test-failed")
    scene.set_response("acme", HEALTHY)
    customer.presses("Test again")
    customer.reads("Order sync is ready")
    check("tested")
    customer.presses("Test signature verification")
    customer.reads("Your server accepted an invalid signature")
    check("forged")
    scene.set_response("acme", Reply(401))
    customer.presses("Test again")
    customer.reads("Your server correctly rejected the invalid signature")
    scene.set_response("acme", HEALTHY)
    customer.page.goto(f"{HOME}events/")
    customer.page.locator("summary", has_text="order.paid").first.click()
    customer.presses("Send example event")
    customer.reads("Example order.paid event delivered")

    update_endpoint(OPERATOR, Endpoint.objects.get(), {"policy_overrides": {"waits": []}})  # No retries.
    scene.set_response("acme", BROKEN)
    scene.orders("acme", 1, 2, 3)
    customer.presses("Go to Order sync")
    customer.reads("Failing since", "order 3")
    check("webhook")
    customer.presses("Missed events")
    customer.reads("Missed events", "order 3", "Your server returned 500")
    check("missed")
    customer.presses("Settings")
    check("settings")
    scene.set_response("acme", HEALTHY)
    customer.presses("Send test event")
    customer.presses("Go to Order sync")
    customer.page.get_by_text("Actions", exact=True).click()
    customer.page.get_by_role("link", name="Recover events").click()
    customer.reads("Time range")
    check("recover")


def test_customer_sets_up_and_troubleshoots_an_endpoint(
    scene: Scene, inspector: Inspector, live_server: Any
) -> None:
    customer = Customer(inspector.page, live_server.url)

    def check(name: str) -> None:
        inspector.check(f"portal-{name}")
        run_sweep("default")  # After a minute without one, the pages say that no worker is running.

    journey(customer, scene, check)
    for page in ("deliveries/", "events/", "security/"):
        inspector.page.goto(HOME + page)
        inspector.check(f"portal-{page.rstrip('/')}")
    customer.page.get_by_role("link", name="Deliveries").click()
    customer.page.get_by_role("link", name="order.paid").first.click()
    customer.reads("Attempts", "order.paid")
    inspector.check("portal-delivery")


def test_setup_works_with_keyboard_only(scene: Scene, inspector: Inspector, live_server: Any) -> None:
    """Setup works with the keyboard, and the URL is validated when its field loses focus."""
    scene.work()
    page = Customer(inspector.page, live_server.url).page
    focused = "document.activeElement.labels?.[0]?.innerText ?? document.activeElement.innerText"

    def go_to(name: str) -> None:
        for _ in range(30):
            page.keyboard.press("Tab")
            if page.evaluate(focused).startswith(name):
                return
        raise AssertionError(f"Tab does not reach {name}")

    page.goto(HOME)
    go_to("Skip to content")
    page.keyboard.press("Enter")
    go_to("Add endpoint")
    page.keyboard.press("Enter")
    page.wait_for_url("**/add/")
    go_to("Endpoint URL")
    page.keyboard.type("http://localhost:8000/hooks")
    go_to("Description")
    expect(page.locator("#url-note")).to_have_class(re.compile("wh-bad"))
    page.keyboard.type("Order sync")
    page.get_by_label("Endpoint URL").fill(scene.receiver.url("acme"))
    go_to("order.paid")
    expect(page.locator("#url-note")).to_have_text("This URL is valid.")
    page.keyboard.press("Space")
    go_to("Add endpoint")
    page.keyboard.press("Enter")
    expect(page.get_by_role("heading", level=1)).to_have_text("Copy the secret")
    page.wait_for_load_state()
    go_to("Send test event")
    page.keyboard.press("Enter")
    expect(page.get_by_role("heading", level=1)).to_have_text("Order sync is ready")


@pytest.mark.parametrize("code", ["ar", "de", "tr"])
def test_every_language_fits(
    scene: Scene, inspector: Inspector, live_server: Any, settings: Any, code: str
) -> None:
    settings.LANGUAGE_CODE = code
    webhook = scene.webhook("acme", "Order sync")
    scene.set_response("acme", BROKEN)
    scene.orders("acme", 1, 2)
    customer = Customer(inspector.page, live_server.url)
    prefix = f"{webhook.public_id}/"
    for name, path in {
        "webhooks": "",
        "webhook": prefix,
        "activity": f"{prefix}?period=24h",
        "missed": f"{prefix}missed/",
        "recover": f"{prefix}recover/",
        "settings": f"{prefix}settings/",
        "deliveries": "deliveries/",
        "security": "security/",
    }.items():
        customer.page.goto(HOME + path)
        assert customer.page.locator("html").get_attribute("lang") == code
        inspector.check(f"portal-{name}-{code}")


def test_portal_works_without_javascript(scene: Scene, browser: Browser, live_server: Any) -> None:
    with browser.new_context(base_url=live_server.url, java_script_enabled=False) as context:
        context.set_default_timeout(TIMEOUT_SECONDS * 1000)
        journey(Customer(context.new_page(), live_server.url), scene, lambda name: None)


def test_portal_can_be_embedded_in_another_site(
    scene: Scene, browser: Browser, live_server: Any, other_site: OtherSite, settings: Any
) -> None:
    for number in range(12):
        scene.webhook("acme", f"Number {number}")
    with browser.new_context(base_url=other_site.origin) as context:
        context.set_default_timeout(TIMEOUT_SECONDS * 1000)
        page = context.new_page()
        element = '<webhook-portal src="{}" lang="de" theme="dark" accent="#aa0000"></webhook-portal>'
        other_site.page = script(live_server) + element.format(other_site.new_link())
        allowed = settings.WEBHOOKS
        settings.WEBHOOKS = {**allowed, "PORTAL_ORIGINS": []}
        page.goto("/")
        assert not page.frame_locator("iframe").get_by_role("main").count(), "not without the setting"
        settings.WEBHOOKS = allowed
        other_site.page = script(live_server) + element.format(other_site.new_link())
        page.goto("/")
        portal = page.frame_locator("iframe")
        portal.get_by_role("link", name="Number 3").click()
        portal.locator(".wh-menu > summary").first.click()
        portal.get_by_role("button", name="Pausieren").click()
        expect(portal.get_by_role("main")).to_contain_text("Endpunkt pausiert.")
        root = portal.locator("html")
        expect(root).to_have_attribute("data-theme", "dark")
        expect(root).to_have_attribute("style", re.compile("--wh-accent: ?#aa0000"))
        height = "document.querySelector('iframe').offsetHeight"
        page.wait_for_function(f"{height} > 500")


def test_the_element_of_the_guide(
    scene: Scene, browser: Browser, live_server: Any, other_site: OtherSite
) -> None:
    scene.webhook("acme", "Order sync")
    markup = find_example("howto/portal-embed.md", "{the link}").source
    markup = markup.replace("https://www.example.com", live_server.url)
    other_site.page = markup.replace("{the link}", other_site.new_link())
    with browser.new_context(base_url=other_site.origin) as context:
        context.set_default_timeout(TIMEOUT_SECONDS * 1000)
        page = context.new_page()
        page.goto("/")
        portal = page.frame_locator("iframe")
        expect(portal.get_by_role("link", name="Order sync")).to_be_visible()
        root = portal.locator("html")
        expect(root).to_have_attribute("lang", "de")
        expect(root).to_have_attribute("data-theme", "dark")
        expect(root).to_have_attribute("style", re.compile("--wh-accent: ?#0a7d5a"))
