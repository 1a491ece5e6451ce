"""The trimming rule for pasted values."""

import pytest

from webhooks_app.core.text.trimming import trim


@pytest.mark.parametrize("padding", [*" \t\xa0\xad\u200b\u200e\u202c\u2060\u3000\ufeff", "\r\n", " \u200b "])
def test_invisible_characters_are_removed_only_at_the_ends(padding):
    assert trim(f"{padding}a{padding}b{padding}") == f"a{padding}b"


@pytest.mark.parametrize("text", ["", "e\u0301", "\u2764\ufe0f", "a\0"])
def test_combining_marks_and_control_characters_are_kept(text):
    assert trim(text) == text
