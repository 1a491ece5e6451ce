"""A developer follows the manual to show the portal in a site that has inline styles."""

import json
import re

import pytest
from playwright.sync_api import expect

from tests.portal.layouts import (
    override_templates,
    use_documented_policy,
    use_documented_site,
    use_site_layout,
)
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
    assert all(source.startswith("'sha256-") for source in sources["script-src"])
    settings.WEBHOOKS = {**settings.WEBHOOKS, "PORTAL_CSP": sources}
    page.reload()
    expect(page.get_by_role("banner")).to_have_css("background-color", BANNER_COLOR)
    expect(page.locator("html")).to_have_attribute("data-shop", "ready")
    assert hint.count() == 0


def test_development_page_suggests_the_nonce_that_a_script_has(page, inspector, settings, tmp_path):
    layout = '<head><script nonce="abc">let ready;</script>{{ portal.head }}</head>{{ portal.content }}'
    override_templates(settings, tmp_path, {"portal/layout.html": layout})
    settings.DEBUG = True
    page.goto(create_portal_link("acme").url)
    expect(page.get_by_text("PORTAL_CSP")).to_contain_text('{"script-src":[CSP.NONCE]}')
    inspector.problems[:] = [each for each in inspector.problems if "Content Security Policy" not in each]


def test_development_page_suggests_the_hash_of_an_event_handler(page, inspector, settings, tmp_path):
    layout = '<head>{{ portal.head }}</head><button onclick="this.remove()">Hide</button>{{ portal.content }}'
    override_templates(settings, tmp_path, {"portal/layout.html": layout})
    settings.DEBUG = True
    button = page.get_by_role("button", name="Hide")
    page.goto(create_portal_link("acme").url)
    button.click()
    sources = json.loads(re.search(r"\{.*\}", page.get_by_text("PORTAL_CSP").text_content())[0])
    assert "'unsafe-inline'" not in sources["script-src"]
    inspector.problems[:] = [text for text in inspector.problems if "Content Security Policy" not in text]

    settings.WEBHOOKS = {**settings.WEBHOOKS, "PORTAL_CSP": sources}
    page.reload()
    button.click()
    expect(button).to_have_count(0)


# Rules for bare elements, like those of common CSS frameworks.
SITE_RULES = """
label { display: flex; flex-direction: column; align-items: flex-end; justify-content: flex-end;
        text-align: right; float: left; width: 25% }
legend, dt { float: left; text-align: right }
"""
MEASURE = """rules => {
  const sheet = new CSSStyleSheet();
  sheet.replaceSync(rules);
  document.adoptedStyleSheets = [sheet];
  document.querySelectorAll("details").forEach(details => details.open = true);
  const elements = [...document.querySelectorAll(".wh-content *")];
  return elements.filter(element => element.checkVisibility()).map(element => {
    const {x, y, width} = element.getBoundingClientRect();
    return [element.tagName, x, y, width, getComputedStyle(element).textAlign].join(" ");
  });
}"""


def test_sites_label_styles_do_not_move_the_content(page, scene, settings, tmp_path):
    use_documented_site(settings, tmp_path)
    use_documented_policy(settings)
    settings.WEBHOOKS = {**settings.WEBHOOKS, "DESTINATIONS": ["redis"]}
    scene.webhook("acme", "Order sync")
    scene.orders("acme", 1)
    page.goto(create_portal_link("acme", permissions=["webhooks:manage"]).url)
    for path in ("add/", "add/?kind=redis", "deliveries/", "security/"):
        page.goto(f"/portal/{path}")
        assert page.evaluate(MEASURE, SITE_RULES) == page.evaluate(MEASURE, ""), path


@pytest.mark.parametrize("has_layout", [False, True])
def test_theme_needs_no_prefix(page, settings, tmp_path, has_layout):
    if has_layout:
        use_documented_site(settings, tmp_path)
        use_documented_policy(settings)
    page.goto(create_portal_link("acme", permissions=["webhooks:manage"]).url)
    page.goto("/portal/add/")
    for selector, name, value in [
        ("button", "text-transform", "uppercase"),
        ("label", "font-style", "italic"),
        ("label", "margin-bottom", "8px"),
        ("[for]" if has_layout else "label", "text-align", "right"),
    ]:
        page.evaluate(MEASURE, f"{selector} {{ {name}: {value} }}")
        expect(page.locator(f".wh-form {selector}").first).to_have_css(name, value)
