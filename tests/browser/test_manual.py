"""The documentation site's navigation and tables."""

import subprocess
import sys

import pytest
from playwright.sync_api import expect

from tests.support.sources import ROOT

# Returns the header row of each table that is wider than the text.
FIND_WIDE_TABLES = """() => [...document.querySelectorAll("article .table-wrapper")]
    .filter(wrapper => wrapper.scrollWidth > wrapper.clientWidth)
    .map(wrapper => wrapper.querySelector("tr").innerText)"""


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    folder = tmp_path_factory.mktemp("site")
    subprocess.run([sys.executable, "-m", "sphinx", "-q", "-c", "docs", ".", folder], cwd=ROOT, check=True)
    return folder


@pytest.fixture
def page(browser):
    # Offline, because pages with diagrams load a script from a CDN.
    with browser.new_context(viewport={"width": 1280, "height": 900}, offline=True) as context:
        yield context.new_page()


def test_no_table_is_cut_off(site, page):
    paths = [path for path in sorted(site.rglob("*.html")) if "<table" in path.read_text("utf-8")]
    assert paths
    wide_tables = []
    for path in paths:
        page.goto(path.as_uri())
        wide_tables += [(path.name, header) for header in page.evaluate(FIND_WIDE_TABLES)]
    assert wide_tables == []


def test_sidebar_expands_only_the_current_section(site, page):
    page.goto((site / "docs/howto/integrate.html").as_uri())
    sidebar = page.get_by_role("navigation", name="Contents")
    settings = sidebar.get_by_role("link", name="Settings")
    expect(sidebar.get_by_role("link", name="Concepts")).to_be_visible()
    expect(settings).to_be_hidden()

    sidebar.get_by_text("Reference", exact=True).click()
    settings.click()
    expect(page.get_by_role("heading", level=1)).to_contain_text("Settings")
    expect(settings).to_have_attribute("aria-current", "page")
    expect(sidebar.get_by_role("link", name="Concepts")).to_be_hidden()
