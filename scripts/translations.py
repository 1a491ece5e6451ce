"""Update or check the translation catalogs: `python -m scripts.translations [--check]`.

By default, this runs Django's makemessages and compilemessages, which require GNU gettext. With
--check, it only reports problems. The check uses Babel, so `make lint` works without gettext.
"""

import argparse
import re
import sys
from collections.abc import Iterator
from contextlib import chdir, redirect_stderr
from io import BytesIO, StringIO
from pathlib import Path

import django
import polib  # type: ignore[import-untyped]
from babel.messages.extract import DEFAULT_KEYWORDS, extract
from django.conf import settings
from django.core.management import call_command
from django.core.management.commands import makemessages
from django.utils.translation import templatize

APP = Path(__file__).resolve().parent.parent / "webhooks_app"
KEYWORDS = {**DEFAULT_KEYWORDS, "gettext_lazy": None, "translatable": None}
PLACEHOLDER = re.compile(r"\{\w+\}|%\(\w+\)s")

# The context, singular and plural of a message.
Message = tuple[str | None, str, str]


class MakeMessages(makemessages.Command):
    """Django's makemessages, extended to extract the arguments of `core.text.texts.translatable()`."""

    xgettext_options = [*makemessages.Command.xgettext_options, "--keyword=translatable"]

    def write_po_file(self, potfile: str, locale: str) -> None:
        """Adjust the extracted template, then merge it into a catalog."""
        template = polib.pofile(potfile)
        # Without a date, a catalog changes only when its messages do.
        template.metadata.pop("POT-Creation-Date", None)
        for entry in template:
            # Translations replace {possessive} with an inflected "your", which fails gettext's format check.
            if "{possessive}" in entry.msgid:
                entry.flags = []
        template.save()
        super().write_po_file(potfile, locale)


def identify_message(entry: polib.POEntry) -> Message:
    """Return the message of a catalog's entry."""
    return entry.msgctxt, entry.msgid, entry.msgid_plural


def update_catalogs() -> None:
    """Extract the messages into the .po files and compile them."""
    with chdir(APP):
        call_command(MakeMessages(), all=True, add_location="file", no_obsolete=True, no_wrap=True)
        call_command("compilemessages")


def extract_messages(root: Path) -> Iterator[Message]:
    """Yield the translatable messages of the modules and templates under `root`."""
    for path in (*root.rglob("*.py"), *root.rglob("*.html"), *root.rglob("*.txt")):
        source = path.read_text(encoding="utf-8")
        if path.suffix != ".py":
            source = "\n".join(line.strip() for line in templatize(source).splitlines())
        # Babel mistakes f-strings in keyword arguments of translatable() for messages and warns about them.
        with redirect_stderr(StringIO()):
            extracted = list(extract("python", BytesIO(source.encode()), KEYWORDS))
        for _, text, _, context in extracted:
            yield (context, text, "") if isinstance(text, str) else (context, text[0], text[1])


def read_translations(entries: list[polib.POEntry]) -> dict[Message, list[str]]:
    """Return the translated forms of each message."""
    return {identify_message(entry): [*entry.msgstr_plural.values()] or [entry.msgstr] for entry in entries}


def check_catalog(path: Path, messages: set[Message]) -> Iterator[str]:
    """Yield a description of each missing, unused, invalid or uncompiled translation."""
    translations = read_translations(polib.pofile(str(path)).translated_entries())
    yield from (f"not translated: {text}" for _, text, _ in messages - translations.keys())
    yield from (f"no longer used: {text}" for _, text, _ in translations.keys() - messages)
    for (_, text, plural), forms in translations.items():
        for name in set(PLACEHOLDER.findall(" ".join(forms))) - set(PLACEHOLDER.findall(text + plural)):
            yield f"unknown placeholder {name} in the translation of: {text}"
    compiled = path.with_suffix(".mo")
    if not compiled.exists() or read_translations(polib.mofile(str(compiled))) != translations:
        yield "django.mo is out of date"


def main() -> int:
    """Update the catalogs unless --check is given, then return 1 if they have problems."""
    parser = argparse.ArgumentParser(description="Update the translation catalogs.")
    parser.add_argument("--check", action="store_true", help="Only report problems.")
    options = parser.parse_args()
    settings.configure()
    django.setup()
    if not options.check:
        update_catalogs()
    messages = set(extract_messages(APP))
    problems = sorted(
        f"{path.parents[1].name}: {problem}"
        for path in APP.glob("locale/*/*/django.po")
        for problem in check_catalog(path, messages)
    )
    if problems:
        print(
            *problems,
            "Run `python -m scripts.translations` before and after editing the .po files.",
            sep="\n",
        )
    return 1 if problems else 0


if __name__ == "__main__":
    sys.exit(main())
