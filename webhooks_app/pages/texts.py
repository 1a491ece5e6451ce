"""How values appear: text of strangers escaped and harmless, URLs without their paths."""

import json
import re
from datetime import datetime
from itertools import accumulate
from typing import Any
from urllib.parse import urlsplit

from django.utils.formats import number_format
from django.utils.html import format_html
from django.utils.safestring import SafeString
from django.utils.timezone import localtime
from django.utils.translation import get_language_bidi, gettext

from ..core.json_numbers import ExactEncoder, loads_exact
from ..core.texts import Text
from ..core.untrusted import printable
from ..models import Endpoint

NOTHING = "-"


def translated(text: str) -> str:
    """Return one of our sentences in the visitor's language, and any other text as it is.

    What is said of somebody else's server stays English: catalogues have such sentences for its owner alone.
    """
    if not text or not isinstance(text, Text) or text.parts.get("whose", "Your") != "Your":
        return text
    parts = {
        name: (translated(part) if isinstance(part, Text) else isolated(part))
        if isinstance(part, str)
        else amount(part)
        for name, part in text.parts.items()
    }
    form = gettext(text.form or str(text))
    return form.format(**parts) if parts else form


def isolated(text: str) -> str:
    """Return a text of others so that it keeps its order within a page that is read from the right."""
    return f"\u2068{text}\u2069" if get_language_bidi() else text


def amount(number: Any) -> str:
    """Return a number as the visitor's language writes it, its thousands apart."""
    return number_format(number, force_grouping=True)


MAX_TEXT, MAX_SAID, MAX_DEPTH = 20_000, 160, 20


def pre(text: str | bytes | memoryview | None) -> SafeString | str:
    """Return text or stored bytes as an escaped block, cut at MAX_TEXT characters."""
    if not text:
        return NOTHING
    if not isinstance(text, str):
        text = bytes(text).decode("utf-8", "replace")
    cut = " …" if len(text) > MAX_TEXT else ""
    # A long one scrolls; the keyboard must get there.
    return format_html(
        '<pre class="wh-text" tabindex="0">{}{}</pre>', printable(text[:MAX_TEXT], keep="\n\t"), cut
    )


def pretty(text: bytes | memoryview | None) -> SafeString | str:
    """Return stored bytes as an escaped block, JSON indented unless it is long or deep: that takes time."""
    if text and (len(text) > MAX_TEXT or _depth(bytes(text)) > MAX_DEPTH):
        return pre(text)
    try:
        return pre_json(loads_exact(bytes(text or b"")))
    except (ValueError, RecursionError):
        return pre(text)


def _depth(text: bytes) -> int:
    """Return how deep brackets are nested, those within texts included."""
    steps = (1 if each in b"[{" else -1 for each in re.findall(rb"[\[\]{}]", text))
    return max(accumulate(steps), default=0)


# Where servers put what went wrong.
_SAYING = ("message", "error", "detail", "error_description", "title")


def said(body: bytes | memoryview | None) -> str:
    """Return what an answer says went wrong, if it says so in a sentence: no page, and nothing long."""
    try:
        found = json.loads(bytes(body or b"null"))
    except (ValueError, RecursionError):
        found = bytes(body or b"").decode("utf-8", "replace").strip()
    for _ in range(2):
        if isinstance(found, dict):
            found = next((found[name] for name in _SAYING if found.get(name)), None)
    text = printable(found) if isinstance(found, str) and "<" not in found else ""
    return text if len(text) <= MAX_SAID else ""


def pre_json(value: Any) -> SafeString | str:
    """Return a JSON value as an escaped, indented block."""
    return pre(json.dumps(value, indent=2, ensure_ascii=False, cls=ExactEncoder))


def moment(at: datetime | None, *, seconds: bool = False) -> str:
    """Return a time in the time zone that the page names, which is also that of its forms."""
    form = "%Y-%m-%d %H:%M:%S" if seconds else "%Y-%m-%d %H:%M"
    return localtime(at).strftime(form) if at else NOTHING


def called(row: Any) -> str:
    """Return what people call a webhook: whose it is, and its description or host; others have an id."""
    return " · ".join(filter(None, names(row))) if isinstance(row, Endpoint) else str(row)


def names(endpoint: Endpoint) -> tuple[str, str]:
    """Return whose a webhook is, "" for the platform's, and its description, host, or place at a broker."""
    owner = endpoint.owner_name or endpoint.tenant_id or endpoint.partner_id or ""
    is_http = endpoint.kind == "https"
    place = urlsplit(endpoint.url).hostname if is_http else endpoint.url.partition("://")[2]
    return printable(owner), printable(endpoint.description or place or "")


def host(url: str) -> str:
    """Return scheme and host of a URL: path and query often hold the consumer's secret."""
    try:
        parts = urlsplit(url)
    except ValueError:
        return NOTHING
    return f"{parts.scheme}://{parts.netloc.rpartition('@')[2]}"
