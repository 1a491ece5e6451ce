"""Tools such as django-compressor load every template of an installed app, along with its parent."""

import re

from tests.support.sources import ROOT


def test_templates_extend_only_those_of_the_app_and_the_admin():
    folders = {
        folder
        for path in (ROOT / "webhooks_app" / "templates").rglob("*.html")
        for folder in re.findall(r'{% extends "(\w+)/', path.read_text("utf-8"))
    }
    assert folders == {"admin", "webhooks_app"}
