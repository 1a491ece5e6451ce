"""A developer follows the manual to show the portal in a site that has inline styles."""

import json
import re

import pytest
from playwright.sync_api import expect

from tests.portal.layouts import use_documented_policy, use_documented_site, use_site_layout
from webhooks_app import create_portal_link

BANNER_COLOR = "rgb(243, 233, 239)"


@pytest.fixture
def page(scene, inspector):
    scene.work()
    return inspector.page


def test_documented_layout_keeps_the_sites_inline_styles(page, inspector, settings, tmp_path):
    use_documented_site(settings, tmp_path)
    use_documented_policy(settings)
    page.goto(create_portal_link("acme", permissions=["webhooks:manage"]).url)
    expect(page.get_by_role("heading", level=1)).to_have_text("Endpoints")
    expect(page.locator("body")).to_have_css("font-family", "Georgia, serif")
    expect(page.get_by_role("banner")).to_have_css("background-color", BANNER_COLOR)
    inspector.check("layout-documented")


def test_development_page_names_the_sources_that_make_it_work(page, inspector, settings, tmp_path):
    use_site_layout(settings, tmp_path)
    hint = page.get_by_text("PORTAL_CSP")
    page.goto(create_portal_link("acme").url)
    expect(page.locator("body")).to_have_css("margin-top", "8px")
    assert hint.count() == 0

    settings.DEBUG = True
    page.reload()
    expect(hint).to_contain_text("script-src")
    expect(hint).to_contain_text("style-src")
    inspector.check("layout-blocked")
    inspector.problems[:] = [each for each in inspector.problems if "Content Security Policy" not in each]

    sources = json.loads(re.search(r"\{.*\}", hint.text_content())[0])
    settings.WEBHOOKS = {**settings.WEBHOOKS, "PORTAL_CSP": sources}
    page.reload()
    expect(page.get_by_role("banner")).to_have_css("background-color", BANNER_COLOR)
    expect(page.locator("html")).to_have_attribute("data-shop", "ready")
    assert hint.count() == 0
