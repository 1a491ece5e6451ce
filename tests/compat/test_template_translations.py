"""A template that a project copied from any release stays translated."""

import gettext
import subprocess
from pathlib import Path

import pytest
from django.template import engines
from django.utils import translation

from scripts.translations import APP, extract_messages

from .releases import RELEASES, ROOT

LANGUAGES = sorted(path.name for path in (APP / "locale").iterdir())


def copy_templates(version: str, directory: Path) -> Path:
    command = ["git", "archive", RELEASES[version], "webhooks_app"]
    archive = subprocess.run(command, cwd=ROOT, capture_output=True)
    if archive.returncode:
        pytest.skip(f"not run, optional: the git history does not include version {version}")
    subprocess.run(["tar", "-x"], cwd=directory, input=archive.stdout, check=True)
    return directory / "webhooks_app/templates"


class Untranslated(gettext.NullTranslations):
    """The fallback of a catalog, which reveals the messages that the catalog lacks."""

    def gettext(self, *_):
        return None

    ngettext = pgettext = npgettext = gettext


def translate(catalog, context, singular, plural):
    if plural:
        return (
            catalog.npgettext(context, singular, plural, 5)
            if context
            else catalog.ngettext(singular, plural, 5)
        )
    return catalog.pgettext(context, singular) if context else catalog.gettext(singular)


@pytest.mark.parametrize("version", RELEASES)
def test_every_message_of_a_released_template_is_translated(version, tmp_path):
    """After a release, record its messages with `python -m scripts.translations --record COMMIT`."""
    messages = set(extract_messages(copy_templates(version, tmp_path)))
    assert messages or version == "0.1.0"
    for language in LANGUAGES:
        with (APP / "locale" / language / "LC_MESSAGES/django.mo").open("rb") as file:
            catalog = gettext.GNUTranslations(file)
        catalog.add_fallback(Untranslated())
        assert [message for message in messages if translate(catalog, *message) is None] == [], language


def test_copied_email_subject_is_german(tmp_path):
    source = (copy_templates("0.3.0", tmp_path) / "webhooks_app/email/subject.txt").read_text()
    with translation.override("de"):
        subject = engines["django"].from_string(source).render({"stage": "disabled", "name": "Shop"})
    assert "deaktiviert" in subject
