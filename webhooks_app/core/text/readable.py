"""Prepare untrusted text for people to read in a page, an email or a chat message.

The rule lists the characters that can mislead, and keeps all others. It therefore does not depend on the
Unicode version of Python, whose tables lack the newest emoji. The caller must still escape its own markup.
Logs, terminals and identifiers use the stricter `untrusted.escape_unprintable()`.
"""

import re
from typing import Final

# Embeddings and isolates surround pasted phone numbers and names. They have no text of their own, but they
# can reorder the words around them.
_DIRECTION_SCOPES: Final = "\u202a-\u202c\u2066-\u2069"
_DIRECTION_SCOPE: Final = re.compile(f"[{_DIRECTION_SCOPES}]")
_LINE_BREAK_OR_TAB: Final = re.compile("\r\n|[\t-\r\x85\u2028\u2029]")
_MISLEADING: Final = re.compile(
    # A regional flag, such as Scotland's, is the only legitimate use of tag characters.
    "(?P<flag>\U0001f3f4[\U000e0030-\U000e0039\U000e0061-\U000e007a]{3,7}\U000e007f)|["
    "\x00-\x08\x0b-\x1f\x7f-\x9f\u2028\u2029"  # Controls and separators, except for tab and line feed.
    f"\u202d\u202e{_DIRECTION_SCOPES}"  # Overrides reverse the letters of a word.
    "\u206a-\u206f\ufff9-\ufffb\U000e0000-\U000e007f"  # Deprecated controls, annotations and tags hide text.
    "\ud800-\udfff\ufffe\uffff]"  # These are not characters.
)


def make_readable(text: str) -> str:
    """Return text as one line, with the characters that can mislead escaped or removed."""
    if text.isprintable():
        return text
    return _MISLEADING.sub(_escape, _LINE_BREAK_OR_TAB.sub(" ", _DIRECTION_SCOPE.sub("", text)))


def make_block_readable(text: str) -> str:
    """Escape the characters that can mislead. Keep the lines and tabs, and remove nothing."""
    return _MISLEADING.sub(_escape, text.replace("\r\n", "\n").replace("\r", "\n"))


def _escape(match: re.Match[str]) -> str:
    if match["flag"]:
        return match["flag"]
    code_point = ord(match[0])
    return f"\\u{code_point:04x}" if code_point <= 0xFFFF else f"\\U{code_point:08x}"
