"""Formatting and escaping of values for display."""

import json
import re
from base64 import b64encode
from collections.abc import Iterable
from datetime import datetime, timedelta
from itertools import accumulate
from typing import Any, NamedTuple
from urllib.parse import urlsplit

from django.utils.formats import date_format, number_format
from django.utils.html import format_html, format_html_join
from django.utils.safestring import SafeString
from django.utils.timezone import localtime
from django.utils.translation import get_language_bidi, gettext, pgettext

from ..core.counts import get_count_suffix, is_uncounted
from ..core.json.numbers import ExactEncoder, loads_exact
from ..core.text.readable import make_block_readable, make_readable
from ..core.text.texts import Text, TimeText
from ..db.tenancy import load_tenant_names
from ..models import Endpoint

EMPTY_VALUE = "-"
ID_SUFFIX_LENGTH = 5
# The fields that `get_endpoint_names()` and `mark_namesakes()` read. Loading only these makes a list faster.
ENDPOINT_NAME_FIELDS = ("public_id", "tenant_id", "partner_id", "description", "kind", "url")


def translated(text: str) -> str:
    """Translate a `Text` message into the active language. Other strings are returned unchanged.

    A failure message starts by naming whose server failed, as in "Your server ..." or "Their server ...". The
    translations always say "your server", so only messages that start with "Your" are translated.
    """
    if not text or not isinstance(text, Text) or text.parts.get("possessive", "Your") != "Your":
        return text
    parts = {name: _translate_part(part) for name, part in text.parts.items()}
    template = gettext(text.form or str(text))
    return template.format(**parts) if parts else template


def _translate_part(part: object) -> str:
    if isinstance(part, Text):
        return translated(part)
    if isinstance(part, TimeText):
        return format_date(part.at, "j M Y H:i T")
    return isolate_bidi(part) if isinstance(part, str) else format_number(part)


def join_sentences(sentences: Iterable[str]) -> SafeString:
    """Join sentences as HTML, escaping those that are plain text."""
    return format_html_join(" ", "{}", ((sentence,) for sentence in sentences))


def isolate_bidi(text: str) -> str:
    """Wrap text in Unicode isolates on right-to-left pages, so that it keeps its own direction."""
    return f"\u2068{text}\u2069" if get_language_bidi() else text


def format_number(number: Any) -> str:
    """Format a number with the thousands separator of the active language, and a lower bound with "+".

    A lower bound of zero says nothing, so its text is empty.
    """
    if is_uncounted(number):
        return ""
    return number_format(number, force_grouping=True) + get_count_suffix(number)


def format_milliseconds(milliseconds: int) -> str:
    """Format a duration such as "120 ms", or from one second on, such as "1.5 s" or "4 s"."""
    if milliseconds < 1000:
        return gettext("%(duration)s ms") % {"duration": format_number(milliseconds)}
    seconds = round(milliseconds / 1000, 1)
    number = format_number(int(seconds) if seconds.is_integer() else seconds)
    return gettext("%(duration)s s") % {"duration": number}


MAX_BLOCK_LENGTH, MAX_ERROR_LENGTH, MAX_JSON_DEPTH = 20_000, 160, 20


def render_text(text: str | bytes | memoryview | None) -> SafeString | str:
    """Render text or bytes as an escaped <pre> block, truncating long content."""
    return _render_block(text, "") if text else EMPTY_VALUE


def _render_block(text: str | bytes | memoryview, attributes: str) -> SafeString:
    if not isinstance(text, str):
        text = bytes(text).decode("utf-8", "replace")
    suffix = " …" if len(text) > MAX_BLOCK_LENGTH else ""
    # tabindex lets keyboard users scroll a long block.
    return format_html(
        '<pre class="wh-text" tabindex="0"{}>{}{}</pre>',
        attributes,
        make_block_readable(text[:MAX_BLOCK_LENGTH]),
        suffix,
    )


def render_body(text: bytes | memoryview | None) -> SafeString | str:
    """Render a body as an escaped block. JSON is indented unless its size or depth would make that slow."""
    return render_text(_indent_body(bytes(text or b"")))


def render_request_body(body: bytes) -> SafeString | str:
    """Render a body like `render_body()`, with the bytes that were signed for the block's Copy button.

    They are encoded, because an HTML parser changes line breaks and NUL characters.
    """
    if not body:
        return EMPTY_VALUE
    return _render_block(_indent_body(body), format_html(' data-exact="{}"', b64encode(body).decode()))


def _indent_body(body: bytes) -> str | bytes:
    if len(body) > MAX_BLOCK_LENGTH or _measure_depth(body) > MAX_JSON_DEPTH:
        return body
    try:
        return _format_json(loads_exact(body))
    except ValueError, RecursionError:
        return body


def _measure_depth(text: bytes) -> int:
    """Return the maximum bracket nesting depth, including brackets inside strings."""
    depth_changes = (1 if each in b"[{" else -1 for each in re.findall(rb"[\[\]{}]", text))
    return max(accumulate(depth_changes), default=0)


# JSON fields that commonly hold an error message.
_ERROR_FIELDS = ("message", "error", "detail", "error_description", "title")


def extract_error_message(body: bytes | memoryview | None) -> str:
    """Extract a short error message from a response body. Return "" for HTML or long text."""
    try:
        value = json.loads(bytes(body or b"null"))
    except ValueError, RecursionError:
        value = bytes(body or b"").decode("utf-8", "replace").strip()
    # Look up to two levels deep, as in {"error": {"message": "..."}}.
    for _ in range(2):
        if isinstance(value, dict):
            value = next((value[name] for name in _ERROR_FIELDS if value.get(name)), None)
    text = make_readable(value) if isinstance(value, str) and "<" not in value else ""
    return text if len(text) <= MAX_ERROR_LENGTH else ""


def render_json(value: Any) -> SafeString | str:
    """Return a JSON value as an escaped, indented block."""
    return render_text(_format_json(value))


def _format_json(value: Any) -> str:
    return json.dumps(value, indent=2, ensure_ascii=False, cls=ExactEncoder)


def format_timestamp(at: datetime | None, *, seconds: bool = False) -> str:
    """Format a timestamp in the current time zone, which forms also use."""
    template = "%Y-%m-%d %H:%M:%S" if seconds else "%Y-%m-%d %H:%M"
    return localtime(at).strftime(template) if at else EMPTY_VALUE


def format_date(at: datetime, template: str) -> str:
    """Format a time like Django's `date` filter, and write "j M" as the active language writes a day."""
    return date_format(at, template.replace("j M", pgettext("day and month, as a Django date format", "j M")))


def get_display_name(row: Any) -> str:
    """Return "owner · label" for an endpoint, or the string form of any other object.

    For a list of endpoints, call `attach_owner_names()` first, which needs only one lookup.
    """
    if not isinstance(row, Endpoint):
        return str(row)
    if row.tenant_id and not row.owner_name:
        row.owner_name = load_tenant_names({row.tenant_id}).get(row.tenant_id, row.tenant_id)
    return " · ".join(filter(None, get_endpoint_names(row)))


class EndpointNames(NamedTuple):
    """The display names of an endpoint."""

    owner: str
    label: str


def get_endpoint_names(endpoint: Endpoint) -> EndpointNames:
    """Return the owner and label of an endpoint.

    The owner is "" for a platform endpoint, which has no tenant or partner. The label is the description or
    the default name. After `mark_namesakes()`, equal default names end with the last characters of their IDs.
    """
    owner = endpoint.owner_name or endpoint.tenant_id or endpoint.partner_id or ""
    label = endpoint.description or endpoint.default_name
    if endpoint.has_namesake:
        label += f" (…{endpoint.public_id[-ID_SUFFIX_LENGTH:]})"
    return EndpointNames(make_readable(owner), make_readable(label))


def host(url: str) -> str:
    """Return only the scheme and host of a URL, because the path and query often contain secrets."""
    if not url:  # A pull endpoint has none.
        return EMPTY_VALUE
    try:
        parts = urlsplit(url)
    except ValueError:
        return EMPTY_VALUE
    return f"{parts.scheme}://{parts.netloc.rpartition('@')[2]}"


def format_short_time(at: datetime, now: datetime) -> str:
    """Format a timestamp in local time, omitting the date if it is today."""
    local_time = localtime(at)
    today = localtime(now).date()
    time_of_day = f"{local_time:%H:%M}"
    if local_time.date() == today:
        return time_of_day
    if local_time.date() == today - timedelta(days=1):
        return gettext("yesterday {time}").format(time=time_of_day)
    return format_date(local_time, "j M H:i")


def render_time(at: datetime, now: datetime) -> SafeString:
    """Return a `<time>` element with the result of `format_short_time()`."""
    return format_html('<time datetime="{}">{}</time>', localtime(at).isoformat(), format_short_time(at, now))


def describe_due_time(due_at: datetime, now: datetime) -> SafeString:
    """Say when a delivery's next attempt is, or since when it has been due."""
    message = gettext("Next attempt %(time)s") if due_at > now else gettext("Waiting since %(time)s")
    return insert_time(message, due_at, now)


def insert_time(message: str, at: datetime, now: datetime) -> SafeString:
    """Return a message as HTML, with a `<time>` element in place of `%(time)s`."""
    before, _, after = message.partition("%(time)s")
    return format_html("{}{}{}", before, render_time(at, now), after)
