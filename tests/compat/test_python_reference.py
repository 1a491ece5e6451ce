"""docs/reference/python.md lists exactly the public names, and its signatures and examples are correct."""

import inspect
import re
from collections import defaultdict
from importlib import import_module

import pytest

from webhooks_app import endpoints
from webhooks_app.models import AuditEntry

from .interface import PUBLIC, public_names
from .releases import ROOT

PAGE = (ROOT / "docs/reference/python.md").read_text("utf-8")


def documented():
    """Return `{module or heading: {name: parameters}}` from the page's tables."""
    sections = defaultdict(dict)
    for heading, text in re.findall(r"(?ms)^#+ `?(.*?)`?$(.*?)(?=^#|\Z)", PAGE):
        for first, second in re.findall(r"(?m)^\| (`.*?) \| (.*?) \|", text):
            section, cell = (first.strip("`"), second) if heading == "Other modules" else (heading, first)
            sections[section].update(re.findall(r"`(\w+)(?:\((.*?)\))?`", cell))
    return sections


def test_page_lists_exactly_the_public_names():
    expected = {path: set(public_names(path)) for path in PUBLIC}
    expected["Options"] = {*endpoints.CreateOptions.__annotations__, *endpoints.UpdateOptions.__annotations__}
    assert {section: set(names) for section, names in documented().items()} == expected


def test_documented_signatures_match_the_code():
    def parameters(function):
        found = inspect.signature(function).parameters.values()
        return [(each.name, each.kind, each.default) for each in found if each.name != "actor"]

    for path, names in documented().items():
        for name, text in names.items():
            if text:
                assert parameters(eval(f"lambda {text}: 0")) == parameters(getattr(import_module(path), name))


def test_documentation_imports_only_public_names():
    public = {*PUBLIC, *(f"{path}.{name}" for path in PUBLIC for name in public_names(path))}
    for page in (ROOT / "README.md", *(ROOT / "docs").rglob("*.md")):
        for path, names in re.findall(
            r"from (webhooks_app[\w.]*) import (\w+(?:, \w+)*)", page.read_text("utf-8")
        ):
            assert {f"{path}.{name}" for name in names.split(", ")} <= public, page


@pytest.mark.django_db
def test_examples_run(settings):
    network = {"ALLOW_NETWORKS": ["127.0.0.0/8"], "STATIC_HOSTS": {"hooks.customer.com": ["127.0.0.1"]}}
    settings.WEBHOOKS = {**settings.WEBHOOKS, **network}
    exec("\n".join(re.findall(r"(?s)```python\n(.*?)```", PAGE)), {})
    assert list(AuditEntry.objects.order_by("pk").values_list("action", "actor_id")) == [
        ("webhook.registered", "python"),
        ("webhook.paused", "python"),
        ("webhook.resumed", "42"),
        ("portal_link.created", "python"),
    ]
