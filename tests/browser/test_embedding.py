"""A customer uses the portal in a frame on another site, and in the layout of the project's site."""

import pytest
from playwright.sync_api import expect

from tests.browser.inspector import Inspector
from tests.browser.scene import BROKEN, HEALTHY, OPERATOR
from tests.portal.layouts import use_site_layout
from tests.support.timeouts import TIMEOUT_SECONDS
from tests.support.waiting import wait_for
from webhooks_app import create_portal_link
from webhooks_app.actions.endpoints.update import update_endpoint
from webhooks_app.event_types import event_type
from webhooks_app.models import Endpoint

from .customer import Customer, catalog, other_site, script

__all__ = ["catalog", "other_site"]

# A long page with a sticky header.
HOST_PAGE = """<html lang="en"><meta name="viewport" content="width=device-width, initial-scale=1">
<style>html {{ scroll-padding-top: 60px }} body {{ margin: 0; font-family: sans-serif }}</style>
<header style="position: sticky; top: 0; height: 60px; background: #dde">Shop</header>
<div style="height: 700px"></div>
<webhook-portal src="{link}" {attributes}></webhook-portal>
<footer style="height: 1500px">Footer</footer>"""
HEADER_HEIGHT = 60
# The portal scrolls the host page when it has loaded. Playwright does not wait for that in a frame.
WAIT_FOR_LOAD = """() => document.readyState === "complete"
  || new Promise(done => addEventListener("load", () => setTimeout(done)))"""


@pytest.fixture
def host(browser, live_server, other_site, scene):
    """An inspector for the other site."""
    scene.work()
    with browser.new_context(base_url=other_site.origin) as context:
        context.set_default_timeout(TIMEOUT_SECONDS * 1000)
        inspector = Inspector(context.new_page(), live_server.url, other_site.origin)
        yield inspector
    assert not inspector.problems, "\n".join(inspector.problems)


def embed(host, other_site, live_server, attributes=""):
    other_site.page = script(live_server) + HOST_PAGE.format(
        link=other_site.new_link(), attributes=attributes
    )
    host.page.goto("/")
    return host.page.frame_locator("iframe")


def sees(locator):
    """Wait until the whole element is in the window, without scrolling."""
    locator.evaluate(WAIT_FOR_LOAD)
    expect(locator).to_be_in_viewport(ratio=0.99)
    wait_for(lambda: locator.bounding_box()["y"] >= HEADER_HEIGHT)  # The sticky header must not cover it.


def press(portal, name, role="button"):
    """Scroll an element to the top of the window, which hides the start of the portal, and click it."""
    target = portal.get_by_role(role, name=name, exact=True).first
    target.evaluate(WAIT_FOR_LOAD)
    target.evaluate("element => element.scrollIntoView({block: 'start'})")
    target.click()


def read_clipboard(page):
    page.evaluate("document.body.append(Object.assign(document.createElement('input'), {id: 'clip'}))")
    page.locator("#clip").evaluate("input => Object.assign(input.style, {position: 'fixed', top: 0})")
    page.locator("#clip").press("ControlOrMeta+v")
    return page.locator("#clip").evaluate("input => { input.remove(); return input.value }")


def deliver_first_event(page, portal, scene, check):
    press(portal, "Add endpoint", "link")
    portal.get_by_label("Endpoint URL").fill(scene.receiver.url("acme"))
    portal.get_by_label("Description").fill("Order sync")
    press(portal, "Add endpoint")
    sees(portal.get_by_role("alert"))
    expect(portal.get_by_role("alert")).to_be_focused()
    expect(portal.get_by_label("Description")).to_have_value("Order sync")
    check("rejected")
    press(portal.get_by_role("alert"), "Events to send", "link")
    sees(portal.get_by_text("Events to send", exact=True).last)
    portal.get_by_label("order.*").check()
    press(portal, "Add endpoint")

    secret = portal.locator(".wh-once")
    sees(secret)
    portal.get_by_role("button", name="Copy").first.click()
    expect(portal.get_by_role("button", name="Copied")).to_be_visible()
    assert read_clipboard(page) == secret.text_content()
    check("secret")
    press(portal, "Send test event")
    sees(portal.get_by_role("heading", name="Order sync is ready"))
    scene.orders("acme", 1)
    assert [post.headers["webhook-event-type"] for post in scene.receiver.at("acme")][-1] == "order.paid"


def recover_missed_events(portal, scene, check):
    update_endpoint(OPERATOR, Endpoint.objects.get(), {"policy_overrides": {"waits": []}})
    scene.set_response("acme", BROKEN)
    scene.orders("acme", 2, 3, 4)
    missed = [post.event_id for post in scene.receiver.at("acme")[-3:]]
    scene.set_response("acme", HEALTHY)
    scene.orders("acme", 5)
    press(portal, "Go to Order sync", "link")
    sees(portal.get_by_role("heading", name="Order sync", exact=True, level=1))
    check("missed")
    sent_before = len(scene.receiver.at("acme"))
    press(portal, "Recover 3")
    sees(portal.get_by_role("heading", name="Recovering"))
    scene.work()
    expect(portal.get_by_text("3 of 3 delivered")).to_be_visible(timeout=TIMEOUT_SECONDS * 1000)
    assert sorted(post.event_id for post in scene.receiver.at("acme")[sent_before:]) == sorted(missed)
    check("recovered")


def test_frame_has_a_session_although_third_party_cookies_are_blocked(host, other_site, live_server):
    portal = embed(host, other_site, live_server)
    expect(portal.get_by_text("No endpoints yet")).to_be_attached()
    try_cookies = """() => {
      for (const cookie of ["lax=1", "none=1; SameSite=None", "partitioned=1; SameSite=None; Partitioned"])
        document.cookie = `${cookie}; Secure`;
      return document.cookie;
    }"""
    assert portal.locator("body").evaluate(try_cookies) == "partitioned=1"


def test_first_delivery_and_recovery_in_a_frame(host, other_site, live_server, scene):
    portal = embed(host, other_site, live_server)
    expect(portal.get_by_role("heading", level=1)).to_be_attached()
    assert host.page.evaluate("scrollY") == 0, "loading the portal must not move the page"

    def check(name):
        host.check(f"frame-{name}")

    deliver_first_event(host.page, portal, scene, check)
    recover_missed_events(portal, scene, check)


def test_first_delivery_and_recovery_in_the_sites_layout(scene, inspector, live_server, settings, tmp_path):
    use_site_layout(settings, tmp_path)
    inline = {"script-src": ["'unsafe-inline'"], "style-src": ["'unsafe-inline'"]}
    names = {"PRODUCT_NAME": "Shop", "PORTAL_BACK_URL": "/"}
    settings.WEBHOOKS = {**settings.WEBHOOKS, "PORTAL_CSP": inline, **names}
    scene.work()
    page = Customer(inspector.page, live_server.url).page
    page.emulate_media(color_scheme="dark")
    page.goto("/portal/")
    expect(page.locator("html")).to_have_attribute("data-shop", "ready")
    expect(page.locator("html")).to_have_css("color-scheme", "normal")

    def check(name):
        inspector.check(f"layout-{name}")

    deliver_first_event(page, page, scene, check)
    recover_missed_events(page, scene, check)


def test_frame_opens_at_a_field_and_reports_a_failed_copy(host, other_site, live_server, scene):
    endpoint = scene.webhook("acme", "Order sync")
    attributes = f'page="{endpoint.public_id}/secret/?field=signing#secret"'
    portal = embed(host, other_site, live_server, attributes)
    sees(portal.get_by_label("Existing signing secret"))
    portal.get_by_label("Existing signing secret").fill("short")
    press(portal, "Rotate secret")
    sees(portal.get_by_role("alert"))
    press(portal, "Rotate secret")
    sees(portal.locator(".wh-once"))
    refuse = (
        "() => { navigator.clipboard.writeText = () => Promise.reject(); document.execCommand = () => false }"
    )
    portal.locator("body").evaluate(refuse)
    portal.get_by_role("button", name="Copy").first.click()
    expect(portal.get_by_role("button", name="Not copied")).to_be_visible()
    selection = portal.locator("body").evaluate("() => getSelection().toString()")
    assert selection == portal.locator(".wh-once").text_content()


def test_link_is_loaded_once_if_the_script_loads_late(host, other_site, live_server):
    count_frames = """<script>window.frameCount = 0;
    new MutationObserver(changes => changes.forEach(change => {
      frameCount += [...change.addedNodes].filter(node => node.nodeName === "IFRAME").length
    })).observe(document, {childList: true, subtree: true})</script>"""
    element = HOST_PAGE.format(link=other_site.new_link(), attributes="")
    other_site.page = script(live_server).replace("<script ", "<script defer ") + count_frames + element
    host.page.goto("/")
    portal = host.page.frame_locator("iframe")
    assert host.page.evaluate("frameCount") == 1
    expect(portal.get_by_text("No endpoints yet")).to_be_attached()


def test_event_picker(scene, inspector, settings):
    settings.WEBHOOKS = {**settings.WEBHOOKS, "PRODUCT_NAME": "Acme Pay", "PORTAL_BACK_URL": "/"}
    for group in ("account", "customer", "invoice", "refund"):
        for action in ("created", "updated", "paid", "deleted"):
            event_type(f"{group}.{action}", title=f"The {group} was {action}")
    endpoint = scene.webhook("acme", "Order sync")
    update_endpoint(OPERATOR, endpoint, {"events": ["order.paid", "invoice.*"]})
    scene.work()
    page = inspector.page

    def open_settings(permission):
        link = create_portal_link("acme", page=f"{endpoint.public_id}/settings/", permissions=[permission])
        page.goto(link.url)

    def save():
        with page.expect_navigation():
            page.get_by_role("button", name="Save changes").click()
        return Endpoint.objects.get().events

    open_settings("webhooks:manage")
    expect(page.locator("#events")).to_contain_text("5 of 18 event types selected")
    expect(page.get_by_label("invoice.paid")).to_be_checked()
    expect(page.get_by_label("order.*")).to_have_js_property("indeterminate", True)
    page.get_by_text("Advanced options").click()
    inspector.check("picker")
    assert save() == ["order.paid", "invoice.*"]

    page.get_by_label("All events").check()
    expect(page.locator("#events-count")).to_have_text("18")
    page.get_by_label("All events").uncheck()
    page.get_by_label("invoice.paid").uncheck()
    page.get_by_label("order.*").check()
    expect(page.locator("#events-count")).to_have_text("5")
    assert save() == ["invoice.created", "invoice.deleted", "invoice.updated", "order.*"]

    # The inspector fails the test if a script raises an error on the read-only page.
    open_settings("webhooks:read")
    expect(page.get_by_label("order.paid")).to_be_checked()
    expect(page.get_by_label("order.paid")).to_be_disabled()
