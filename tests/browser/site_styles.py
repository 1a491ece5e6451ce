"""Sites with their own styles and dark modes, in whose layout the portal is shown."""

from dataclasses import dataclass
from itertools import product
from pathlib import Path
from typing import NamedTuple

import pytest
from django.contrib import admin
from playwright.sync_api import Page

from tests.browser.inspector import ROOT, WIDTHS
from tests.portal.layouts import GUIDE, use_documented_policy, use_templates
from tests.support.manual import find_example

PACKAGES = ROOT / "tests" / "node" / "node_modules"
ADMIN_STYLES = Path(admin.__file__).parent / "static" / "admin" / "css"
BASE_TEMPLATE = """<!DOCTYPE html>
<html lang="en">
  <head>
    <meta name="viewport" content="width=device-width, initial-scale=1">
    <title>{% block title %}{% endblock %}</title>
    <link rel="stylesheet" href="/site.css">
    <style id="mode"></style>
    {% block head %}{% endblock %}
  </head>
  <body>
    <header style="padding: 16px"><b>Acme</b> <a href="/">Home</a> <button>Log out</button></header>
    <main style="max-width: 1100px; margin: auto; padding: 16px">{% block main %}{% endblock %}</main>
    <footer style="padding: 16px">
      <details><summary>About</summary><code>Version 1</code></details>
      <label>Newsletter <input></label>
    </footer>
  </body>
</html>
"""
SET_MODE = """([rules, attribute]) => {
  document.getElementById("mode").textContent = rules;
  window.resetMode?.();
  if (!attribute) return;
  const [selector, name, value] = attribute;
  document.querySelector(selector).setAttribute(name, value);
  window.resetMode = () => document.querySelector(selector).removeAttribute(name);
}"""


class Attribute(NamedTuple):
    """An attribute with which a site selects a mode."""

    selector: str
    name: str
    value: str


DARK_BODY_CLASS = Attribute("body", "class", "dark")
DARK_THEME = Attribute("html", "data-theme", "dark")
LIGHT_THEME = Attribute("html", "data-theme", "light")


@dataclass(frozen=True)
class Site:
    """A site's styles.

    Attributes:
        dark_body: The declarations that make the body dark, unless the stylesheets have a dark mode.
        light_switch: Set if the stylesheets follow the system's preference by default.
    """

    stylesheets: tuple[Path, ...] = ()
    rules: str = ""
    dark_body: str = ""
    dark_switch: Attribute = DARK_BODY_CLASS
    light_switch: Attribute | None = None


SITES = {
    "bootstrap3": Site(
        (PACKAGES / "bootstrap3/dist/css/bootstrap.css",), dark_body="background: #222; color: #eee"
    ),
    "bootstrap5": Site(
        (PACKAGES / "bootstrap/dist/css/bootstrap.css",),
        dark_switch=Attribute("html", "data-bs-theme", "dark"),
    ),
    # Utility classes often color each text, so the body has only a background. In a column, the
    # centered <main> shrinks to fit its content.
    "tailwind": Site(
        (PACKAGES / "tailwindcss/preflight.css",),
        rules="body { display: flex; flex-direction: column; background: oklch(98.5% .002 248) }",
        dark_body="background: oklch(21% .034 265)",
        dark_switch=Attribute("html", "class", "dark"),
    ),
    "bulma": Site((PACKAGES / "bulma/css/bulma.css",), dark_switch=DARK_THEME, light_switch=LIGHT_THEME),
    "pico": Site(
        (PACKAGES / "@picocss/pico/css/pico.css",), dark_switch=DARK_THEME, light_switch=LIGHT_THEME
    ),
    # The variables have the names of the admin's and django-unfold's, but not always their meaning.
    "similar-variables": Site(
        rules="""
            :root { font-size: 10px; --body-bg: #fff; --button-fg: #333; --color-primary-600: 37 99 235 }
            body { margin: 0; font: 14px sans-serif; background: var(--body-bg) }
        """,
        dark_body="--body-bg: #1c1c21; color: #e0e0e2; color-scheme: dark",
    ),
    "admin-variables": Site(
        rules="""
            :root { --body-bg: #fffdf5; --body-fg: #321; --link-fg: #830 }
            body { margin: 0; background: var(--body-bg); color: var(--body-fg) }
        """,
        dark_body="--body-bg: #201810; --body-fg: #fed; --link-fg: #fb8",
    ),
    "admin": Site(
        (ADMIN_STYLES / "base.css", ADMIN_STYLES / "dark_mode.css"),
        dark_switch=DARK_THEME,
        light_switch=LIGHT_THEME,
    ),
    "bare-elements": Site(
        rules="""
            html { font-size: 62.5% }
            body { margin: 0; font-size: 1.6rem; background: #f4f4f4 }
            header, nav { height: 60px; padding: 0 20px; background: #234; color: #fff }
            header a, nav a { margin-right: 20px; color: #fff }
            section, form { padding: 40px; background: #fff }
            b, label, td { color: #222 }
            th { background: #234; color: #fff }
            input, button { width: 100%; max-width: 300px; height: 50px; appearance: none }
            input[type] { box-sizing: inherit }
            input[type=checkbox], input[type=radio] { display: none; visibility: hidden }
            button, :not(pre) > code { white-space: nowrap }
        """,
        dark_body="background: #181818; color: #ddd",
    ),
}
# The system's preference in each of the site's modes.
MODES = {"light": "light", "dark-system": "dark", "dark-switch": "light", "light-only": "dark"}
CELLS = list(product(WIDTHS, MODES))


def use_site(page: Page, settings, directory: Path, site: Site) -> None:
    """Show the portal in the site's layout, as the manual describes."""
    if not all(path.exists() for path in site.stylesheets):
        pytest.skip("not run: the stylesheets are not installed (packages nodejs and npm)")
    find_example(GUIDE, "portal/layout.html").write(directory)
    (directory / "templates" / "site_base.html").write_text(BASE_TEMPLATE)
    use_templates(settings, directory / "templates")
    use_documented_policy(settings)
    rules = "\n".join([*(path.read_text("utf-8") for path in site.stylesheets), site.rules])
    page.route("**/site.css", lambda route: route.fulfill(body=rules, content_type="text/css"))


def set_mode(page: Page, site: Site, mode: str) -> None:
    """Put the loaded page in one of `MODES`."""
    rules = ""
    attribute = None
    if mode == "light-only":
        attribute = site.light_switch
    elif mode == "dark-switch":
        attribute = site.dark_switch
        rules = f"body {{ {site.dark_body} }}"
    elif site.dark_body:
        rules = f"@media (prefers-color-scheme: dark) {{ body {{ {site.dark_body} }} }}"
    elif mode == "dark-system" and not site.light_switch:
        attribute = site.dark_switch  # Such a site follows the system with a script.
    page.evaluate(SET_MODE, [rules, attribute])
    page.emulate_media(color_scheme=MODES[mode])
