"""The lint step that checks the translation catalogs."""

import ast
from pathlib import Path

import polib
import pytest

from scripts.translations import APP, KEYWORDS, check_catalog, extract_messages


@pytest.mark.parametrize(
    ("changes", "recompile", "expected"),
    [
        ({}, True, []),
        ({"msgstr": ""}, True, ["not translated: {n} left"]),
        ({"flags": ["fuzzy"]}, True, ["not translated: {n} left"]),
        ({"msgid": "{n} more"}, True, ["not translated: {n} left", "no longer used: {n} more"]),
        ({"msgstr": "noch {m}"}, True, ["unknown placeholder {m} in the translation of: {n} left"]),
        ({"msgstr": "{n} übrig"}, False, ["django.mo is out of date"]),
    ],
)
def test_catalog_problems_are_reported(
    tmp_path: Path, changes: dict[str, object], recompile: bool, expected: list[str]
) -> None:
    (tmp_path / "views.py").write_text('translatable("{n} left", n=5)\n')
    (tmp_path / "page.html").write_text('<button>{% translate "Save" %}</button>\n')
    (tmp_path / "email.txt").write_text('{% translate "Hello" %}\n')
    catalog, entry = polib.POFile(), polib.POEntry(msgid="{n} left", msgstr="noch {n}")
    catalog.extend([entry, polib.POEntry(msgid="Save", msgstr="Speichern")])
    catalog.append(polib.POEntry(msgid="Hello", msgstr="Hallo"))
    original = catalog.to_binary()
    vars(entry).update(changes)
    catalog.save(str(tmp_path / "django.po"))
    (tmp_path / "django.mo").write_bytes(catalog.to_binary() if recompile else original)
    assert list(check_catalog(tmp_path / "django.po", set(extract_messages(tmp_path)))) == expected


@pytest.mark.slow
def test_no_message_is_inside_an_f_string() -> None:
    """The extraction tools skip such messages, so the catalog check cannot report them."""
    hidden = [
        f"{path.relative_to(APP)}:{call.lineno}"
        for path in APP.rglob("*.py")
        for node in ast.walk(ast.parse(path.read_text(encoding="utf-8")))
        if isinstance(node, ast.JoinedStr)
        for call in ast.walk(node)
        if isinstance(call, ast.Call) and getattr(call.func, "id", "") in KEYWORDS
    ]
    assert hidden == []
