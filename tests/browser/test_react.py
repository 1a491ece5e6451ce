"""The manual's React component works unchanged."""

import subprocess

import pytest
from django.utils import timezone
from playwright.sync_api import expect

from tests.browser.customer import other_site, script
from tests.browser.inspector import ROOT
from tests.support.manual import find_example
from tests.support.timeouts import TIMEOUT_SECONDS
from webhooks_app.models import ApiKey

__all__ = ["other_site"]

NODE = ROOT / "tests" / "node"
ESBUILD = NODE / "node_modules" / ".bin" / "esbuild"
START = """
    import { createRoot } from "react-dom/client";
    createRoot(document.getElementById("app")).render(<Webhooks />);"""

pytestmark = pytest.mark.skipif(
    not ESBUILD.exists(), reason="not run, optional: React (packages nodejs and npm)"
)


@pytest.fixture(scope="module")
def bundle():
    options = ["--bundle", "--loader=jsx", "--jsx=automatic", '--define:process.env.NODE_ENV="production"']
    source = find_example("howto/portal-embed.md", "useState").source + START
    return subprocess.run(
        [ESBUILD, *options], input=source, cwd=NODE, capture_output=True, text=True, check=True, timeout=60
    ).stdout


@pytest.fixture
def page(scene, browser, live_server, other_site, bundle):
    scene.webhook("acme", "Order sync")
    scene.work()
    other_site.page = f'{script(live_server)}<div id="app"></div><script>{bundle}</script>'
    with browser.new_context(base_url=other_site.origin) as context:
        context.set_default_timeout(TIMEOUT_SECONDS * 1000)
        yield context.new_page()


def test_new_link_continues_on_the_requested_page(page):
    page.goto("/")
    portal = page.frame_locator("iframe")
    portal.get_by_role("link", name="Order sync").click()
    expect(portal.get_by_role("heading", name="Order sync")).to_be_visible()
    ApiKey.objects.filter(pk=ApiKey.objects.earliest("pk").pk).update(revoked_at=timezone.now())
    portal.get_by_role("link", name="Settings").click()
    expect(portal.get_by_label("Description")).to_have_value("Order sync")
    expect(page.get_by_role("button")).to_have_count(0)


def test_rejected_cookie_leads_to_a_new_tab(page, settings):
    # Without HTTPS, the cookie is valid only in the portal's own tab.
    settings.SECURE_PROXY_SSL_HEADER = None
    page.goto("/")
    with page.context.expect_page() as opened:
        page.get_by_role("button", name="Open webhooks in a new tab").click()
    expect(opened.value.get_by_role("link", name="Order sync")).to_be_visible()
    assert opened.value.evaluate("opener") is None
