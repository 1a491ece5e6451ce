"""Template directories of projects that override the portal's templates."""

import re
from pathlib import Path

TEMPLATES = Path(__file__).parent / "templates"
GUIDE = Path(__file__).parents[2] / "docs" / "howto" / "portal-layout.md"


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
    [layout] = re.findall(r"```django\n(.*?)```", GUIDE.read_text(), re.DOTALL)
    override_templates(settings, directory, {"portal/layout.html": layout})


def use_documented_site(settings, directory):
    """Install the site's base template and the layout from the manual."""
    templates = re.findall(r"```\w+\n(\{# templates/(\S+) #\}.*?)```", GUIDE.read_text(), re.DOTALL)
    assert len(templates) == 2
    for text, name in templates:
        (directory / name).parent.mkdir(parents=True, exist_ok=True)
        (directory / name).write_text(text)
    use_templates(settings, directory)


def use_documented_policy(settings):
    """Run the manual's addition to `settings.py`."""
    [code] = re.findall(r"```python\n(# settings.py.*?)```", GUIDE.read_text(), re.DOTALL)
    names = {"WEBHOOKS": dict(settings.WEBHOOKS)}
    exec(code, names)
    settings.WEBHOOKS = names["WEBHOOKS"]
