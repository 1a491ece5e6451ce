"""Updates the portal's translations: `python -m scripts.messages [--check]`.

The script extracts messages from code and templates, then updates and compiles the catalogs. With `--check`,
it writes nothing. It exits with status 1 if a translation is missing. The gettext tools are not required.
"""

import ast
import os
import sys
from collections.abc import Iterator
from pathlib import Path
from string import Formatter
from typing import Any, NamedTuple

import django
import polib  # type: ignore[import-untyped]
from django.template import Engine
from django.templatetags.i18n import BlockTranslateNode, TranslateNode

APP = Path(__file__).resolve().parent.parent / "webhooks_app"
LANGUAGES = ("ar", "de", "tr")
# Arabic has six plural forms: zero, one, two, few, many and other.
PLURALS = {
    "ar": "nplurals=6; plural=n==0 ? 0 : n==1 ? 1 : n==2 ? 2 : "
    "n%100>=3 && n%100<=10 ? 3 : n%100>=11 ? 4 : 5;",
    "de": "nplurals=2; plural=(n != 1);",
    "tr": "nplurals=2; plural=(n > 1);",
}
# Translation functions take the message as their first argument, except one that takes it second.
MARKS = {"_", "say", "gettext", "gettext_lazy"}


class Message(NamedTuple):
    """A translatable message as it appears in a catalog."""

    text: str
    plural: str = ""
    context: str | None = None


def of_code(source: str) -> Iterator[Message]:
    """Yield the translatable messages in a Python module."""
    for node in ast.walk(ast.parse(source)):
        if not (isinstance(node, ast.Call) and isinstance(node.func, ast.Name)):
            continue
        given = [each.value for each in node.args if isinstance(each, ast.Constant)]
        if node.func.id in MARKS and given:
            yield Message(str(given[0]))
        elif node.func.id == "pgettext":
            yield Message(str(given[1]), context=str(given[0]))


def of_template(source: str) -> Iterator[Message]:
    """Yield the translatable messages in a template, in the form that Django looks up."""
    engine = Engine(
        libraries={
            "i18n": "django.templatetags.i18n",
            "static": "django.templatetags.static",
            "webhooks_app": "webhooks_app.templatetags.webhooks_app",
        }
    )
    nodes: Any = engine.from_string(source).nodelist
    for node in nodes.get_nodes_by_type(TranslateNode):
        # Django templates double each percent sign before the lookup.
        yield Message(str(node.filter_expression.var.literal).replace("%", "%%"))
    for node in nodes.get_nodes_by_type(BlockTranslateNode):
        plural = node.render_token_list(node.plural)[0] if node.plural else ""
        yield Message(node.render_token_list(node.singular)[0], plural)


def messages() -> dict[Message, list[str]]:
    """Return every message with the files that contain it."""
    found: dict[Message, list[str]] = {}
    for path in sorted(APP.rglob("*")):
        read = {".py": of_code, ".html": of_template}.get(path.suffix)
        if read is None or "migrations" in path.parts or "admin" in path.parts:
            continue
        for message in read(path.read_text()):
            places = found.setdefault(message, [])
            if (name := path.relative_to(APP).as_posix()) not in places:
                places.append(name)
    return found


def brought_up_to_date(old: polib.POFile, language: str) -> polib.POFile:
    """Return a catalog of the current messages with their existing translations."""
    known = {(each.msgid, each.msgctxt): each for each in old}
    new = polib.POFile(wrapwidth=100)
    new.metadata = {
        "Language": language,
        "Content-Type": "text/plain; charset=utf-8",
        "Plural-Forms": PLURALS[language],
    }
    for message, places in sorted(messages().items(), key=lambda each: (each[1], each[0].text)):
        entry = polib.POEntry(
            msgid=message.text,
            msgid_plural=message.plural,
            msgctxt=message.context,
            occurrences=[(place, "") for place in places],
        )
        before = known.get((message.text, message.context))
        if message.plural:
            count = int(PLURALS[language][9])
            entry.msgstr_plural = before.msgstr_plural if before else dict.fromkeys(range(count), "")
        elif before:
            entry.msgstr = before.msgstr
        new.append(entry)
    return new


def faults(catalogue: polib.POFile) -> Iterator[str]:
    """Yield an error for each missing translation or mismatched placeholder."""
    for entry in catalogue:
        said = list(entry.msgstr_plural.values()) or [entry.msgstr]
        if not all(said):
            yield f"not translated: {entry.msgid}"
        elif unknown := {part for text in said for part in parts(text)} - parts(
            entry.msgid + entry.msgid_plural
        ):
            yield f"unknown placeholder {', '.join(sorted(unknown))} in the translation of: {entry.msgid}"


def parts(text: str) -> set[str]:
    """Return a message's placeholder names: `{name}` in code, or `%(name)s` in templates."""
    if "%(" in text:
        return {each.partition(")")[0] for each in text.split("%(")[1:]}
    return {name for _, name, _, _ in Formatter().parse(text) if name}


def main() -> int:
    """Update every catalog, or only verify them with `--check`."""
    is_check, told = "--check" in sys.argv, 0
    os.environ.setdefault("DJANGO_SETTINGS_MODULE", "tests.settings")
    django.setup()
    for language in LANGUAGES:
        path = APP / "locale" / language / "LC_MESSAGES" / "django.po"
        old = polib.pofile(str(path), wrapwidth=100) if path.exists() else polib.POFile()
        new = brought_up_to_date(old, language)
        compiled = path.with_suffix(".mo")
        if is_check and (str(new) != str(old) or compiled.read_bytes() != new.to_binary()):
            print(f"{language}: not up to date; run python -m scripts.messages")
            told += 1
        elif not is_check:
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_text(f"{new}\n")
            compiled.write_bytes(new.to_binary())
        for fault in faults(new):
            print(f"{language}: {fault}")
            told += 1
    return min(told, 1)


if __name__ == "__main__":
    sys.exit(main())
