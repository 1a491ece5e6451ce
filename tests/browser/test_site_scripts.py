"""The portal works in the layout of a site whose scripts handle every link and form."""

import pytest
from playwright.sync_api import expect

from tests.portal.layouts import override_templates
from tests.support.sources import ROOT
from webhooks_app import create_portal_link

PACKAGES = ROOT / "tests" / "node" / "node_modules"
TURBO = "@hotwired/turbo/dist/turbo.es2017-umd.js"
HTMX = "htmx.org/dist/htmx.js"
HTMX_2 = "htmx2/dist/htmx.js"
DOCUMENT = """<!doctype html>
<html lang="en">
<head><title>Shop</title><script src="/site.js" defer></script>{head}</head>
<body hx-boost="true" hx-boost:inherited="true"><a href="/home/">Home</a><main>{content}</main></body>
</html>"""
LAYOUT = DOCUMENT.format(head="{{ portal.head }}", content="{{ portal.navigation }}{{ portal.content }}")
HOME = DOCUMENT.format(head="", content='<h1>Shop</h1><a href="/portal/">Webhooks</a>')


def read_package(path):
    if not (PACKAGES / path).exists():
        pytest.skip("not run: the site's scripts are not installed (packages nodejs and npm)")
    return (PACKAGES / path).read_text()


@pytest.fixture
def open_portal(scene, inspector, settings, tmp_path):
    override_templates(settings, tmp_path, {"portal/layout.html": LAYOUT})
    settings.WEBHOOKS = {**settings.WEBHOOKS, "PORTAL_CSP": {"style-src": ["'unsafe-inline'"]}}

    def open_with(script):
        page = inspector.page
        page.route("**/site.js", lambda route: route.fulfill(body=script, content_type="text/javascript"))
        page.route("**/home/", lambda route: route.fulfill(body=HOME, content_type="text/html"))
        page.goto(create_portal_link("acme", permissions=["webhooks:manage"]).url)
        return page

    return open_with


def load_page_with(page, role, name, heading):
    """Click a control, and assert that it loads a new document, which has its own scripts and policy."""
    page.evaluate("window.isOldDocument = true")
    page.get_by_role(role, name=name, exact=True).first.click()
    expect(page.get_by_role("heading", level=1)).to_have_text(heading)
    page.wait_for_load_state()
    assert not page.evaluate("window.isOldDocument")


def fill_endpoint_form(page, scene):
    page.get_by_label("Endpoint URL").fill(f"http://acme.e2e:{scene.receiver.port}/")
    page.get_by_role("checkbox", name="All events").check()


@pytest.mark.parametrize("library", [TURBO, HTMX, HTMX_2], ids=["turbo", "htmx", "htmx2"])
def test_customer_sees_the_secret(open_portal, scene, library):
    page = open_portal(read_package(library))
    load_page_with(page, "link", "Add endpoint", "Add endpoint")
    fill_endpoint_form(page, scene)
    load_page_with(page, "button", "Add endpoint", "Copy the secret")
    load_page_with(page, "link", "Endpoints", "Endpoints")


def test_turbo_loads_a_new_document_to_leave_and_enter_the_portal(open_portal):
    page = open_portal(read_package(TURBO))
    load_page_with(page, "link", "Home", "Shop")
    load_page_with(page, "link", "Webhooks", "Endpoints")


@pytest.mark.parametrize(
    "script",
    ["", 'document.forms[0]?.addEventListener("submit", (event) => { event.submitter.disabled = true; });'],
    ids=["enabled", "disabled"],
)
def test_pressed_button_is_submitted_once(open_portal, scene, script):
    page = open_portal(script)
    page.goto("/portal/add/")
    fill_endpoint_form(page, scene)
    with page.expect_request(lambda request: request.is_navigation_request()) as submission:
        page.get_by_role("button", name="Check", exact=True).click()
    assert submission.value.post_data.split("&").count("check=1") == 1
