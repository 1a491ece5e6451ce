"""Template directories of projects that override the portal's templates."""

from pathlib import Path

from tests.support.manual import find_example

TEMPLATES = Path(__file__).parent / "templates"
GUIDE = "howto/portal-layout.md"


def use_templates(settings, *directories):
    settings.TEMPLATES = [{**settings.TEMPLATES[0], "DIRS": directories}]


def override_templates(settings, directory, templates):
    """Install overrides, given by their names under `webhooks_app/`, next to the site's base template."""
    for name, text in templates.items():
        path = directory / "webhooks_app" / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text)
    use_templates(settings, directory, TEMPLATES / "site")


def use_site_layout(settings, directory):
    """Install the layout from the manual. The site's blocks have the same names as the portal's."""
    layout = find_example(GUIDE, "portal/layout.html").source
    override_templates(settings, directory, {"portal/layout.html": layout})


def use_documented_site(settings, directory):
    """Install the layout from the manual, and a base template with inline styles."""
    find_example(GUIDE, "portal/layout.html").write(directory)
    use_templates(settings, directory / "templates", TEMPLATES / "inline_styles")


def use_documented_policy(settings):
    """Run the manual's addition to `settings.py`."""
    names = {"WEBHOOKS": dict(settings.WEBHOOKS)}
    find_example(GUIDE, "unsafe-inline").run(names)
    settings.WEBHOOKS = names["WEBHOOKS"]
