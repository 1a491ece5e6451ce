"""Messages for Slack, Microsoft Teams and Discord.

Event data is untrusted, so it is placed only in parts of a message where the service does not parse markup.
"""

import json
from collections.abc import Callable, Iterator
from typing import Any, Final

from ..untrusted import escape_unprintable
from .base import BodyFormat, Content, Event, FormatOptions

MAX_LINES: Final = 50
MAX_LINE_LENGTH: Final = 500
SLACK_SECTION_LENGTH: Final = 3_000
DISCORD_CONTENT_LENGTH: Final = 2_000
# Teams allows 28 KB, but a workflow adds to the message before the limit is applied.
TEAMS_DATA_BYTES: Final = 12_000
_DISCORD_SUPPRESS_EMBEDS: Final = 1 << 2
_ELLIPSIS: Final = "…"
_ZERO_WIDTH_SPACE: Final = "\u200b"
# Persian text and emoji sequences need the joiners, and formatted numbers use the non-breaking spaces.
_ALLOWED_INVISIBLE: Final = "\u200c\u200d\u00a0\u202f\u3000"
_SLACK_ESCAPES: Final = str.maketrans({"&": "&amp;", "<": "&lt;", ">": "&gt;"})


class ChatFormat(BodyFormat):
    """The base class of the chat formats. `per_second` is the default rate limit for the service's URLs."""

    uses_endpoint = False
    has_secret_url = True
    per_second: float


class Slack(ChatFormat):
    """A Block Kit message that contains only `plain_text` objects."""

    name = "slack"
    label = "Slack"
    per_second = 1

    def render(self, event: Event, options: FormatOptions) -> Content:
        """Return the message."""

        def build_plain_text(text: str) -> dict[str, Any]:
            return {"type": "plain_text", "text": text, "emoji": False}

        lines = (line.translate(_SLACK_ESCAPES) for line in _list_fields(event))
        blocks = [
            {"type": "header", "text": build_plain_text(event.type)},
            {
                "type": "section",
                "text": build_plain_text(
                    "\n".join(_take_fitting_lines(lines, SLACK_SECTION_LENGTH, _count_utf16))
                ),
            },
            {"type": "context", "elements": [build_plain_text(_build_footer(event))]},
        ]
        flags = {"mrkdwn": False, "unfurl_links": False, "unfurl_media": False}
        return Content(_encode({"text": event.type, "blocks": blocks, **flags}))


class Teams(ChatFormat):
    """An Adaptive Card made of `TextRun` elements, which do not support Markdown."""

    name = "teams"
    label = "Microsoft Teams"
    per_second = 2

    def render(self, event: Event, options: FormatOptions) -> Content:
        """Return the message."""

        def build_block(text: str, **style: Any) -> dict[str, Any]:
            # A text run still evaluates {{DATE()}} functions, and a workflow resolves <at> tags.
            text = text.replace("{{", "{" + _ZERO_WIDTH_SPACE + "{" + _ZERO_WIDTH_SPACE)
            text = text.replace("<", "<" + _ZERO_WIDTH_SPACE)
            return {"type": "RichTextBlock", "inlines": [{"type": "TextRun", "text": text, **style}]}

        lines = _list_fields(event)
        fields = _take_fitting_lines(lines, TEAMS_DATA_BYTES, lambda line: len(json.dumps(build_block(line))))
        body = [
            build_block(event.type, weight="Bolder"),
            *map(build_block, fields),
            build_block(_build_footer(event), isSubtle=True),
        ]
        card = {"type": "AdaptiveCard", "version": "1.2", "body": body}
        attachment = {
            "contentType": "application/vnd.microsoft.card.adaptive",
            "contentUrl": None,
            "content": card,
        }
        return Content(_encode({"type": "message", "attachments": [attachment]}))


class Discord(ChatFormat):
    """A message with the data in a code block, and with mentions and link previews disabled."""

    name = "discord"
    label = "Discord"
    per_second = 0.5

    def render(self, event: Event, options: FormatOptions) -> Content:
        """Return the message."""
        head, tail = f"**`{event.type}`**\n```\n", f"\n```\n`{_build_footer(event)}`"
        # Consecutive backticks would end the code block.
        lines = (line.replace("`", "`" + _ZERO_WIDTH_SPACE) for line in _list_fields(event))
        text = "\n".join(_take_fitting_lines(lines, DISCORD_CONTENT_LENGTH - len(head + tail), _count_utf16))
        message = {
            "content": head + text + tail,
            "allowed_mentions": {"parse": []},
            "flags": _DISCORD_SUPPRESS_EMBEDS,
        }
        return Content(_encode(message))


CHAT_FORMATS: Final = {each.name: each for each in (Slack(), Teams(), Discord())}


def _list_fields(event: Event) -> Iterator[str]:
    """Yield a `path: value` line for each value. Line breaks are escaped, so values cannot imitate fields."""
    for line in _flatten(json.loads(event.data, parse_int=str, parse_float=str), ""):
        escaped = escape_unprintable(line[: MAX_LINE_LENGTH + 1], keep=_ALLOWED_INVISIBLE)
        yield escaped if len(escaped) <= MAX_LINE_LENGTH else escaped[: MAX_LINE_LENGTH - 1] + _ELLIPSIS


def _flatten(value: Any, path: str) -> Iterator[str]:
    if value and isinstance(value, dict | list):
        for key, item in value.items() if isinstance(value, dict) else enumerate(value):
            yield from _flatten(item, f"{path}.{key}" if path else str(key))
    else:
        yield f"{path or 'data'}: {value if isinstance(value, str) else json.dumps(value)}"


def _take_fitting_lines(lines: Iterator[str], limit: int, measure: Callable[[str], int]) -> Iterator[str]:
    """Yield the lines that fit within `limit`, followed by an ellipsis if any are omitted."""
    remaining = limit - measure(_ELLIPSIS)
    for index, line in enumerate(lines):
        remaining -= measure(line) + 1
        if remaining < 0 or index == MAX_LINES:
            yield _ELLIPSIS
            return
        yield line


def _build_footer(event: Event) -> str:
    replay = f" · replay of {event.original_id}" if event.replay else ""
    return f"{event.occurred_at} · {event.id}{replay}"


def _count_utf16(text: str) -> int:
    """Count UTF-16 code units, which is the strictest interpretation of a limit in characters."""
    return len(text.encode("utf-16-le")) // 2


def _encode(message: dict[str, Any]) -> bytes:
    return json.dumps(message, ensure_ascii=False, separators=(",", ":")).encode()
