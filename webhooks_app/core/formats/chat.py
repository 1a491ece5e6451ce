"""Messages for Slack, Microsoft Teams and Discord.

Event data is untrusted, so it is placed only in parts of a message where the service does not parse markup.
"""

import json
import re
from collections.abc import Callable, Iterable, Iterator
from itertools import islice
from typing import Any, Final

from ..text.readable import make_readable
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
_MENTION: Final = re.compile(r"(?<![A-Za-z0-9])@|@(?=everyone|here)")
_SLACK_ESCAPES: Final = str.maketrans({"&": "&amp;", "<": "&lt;", ">": "&gt;"})


class ChatFormat(BodyFormat):
    """The base class of the chat formats."""

    uses_endpoint = False
    has_secret_url = True


class Slack(ChatFormat):
    """A Block Kit message that contains only `plain_text` objects."""

    name = "slack"
    label = "Slack"

    def render(self, event: Event, options: FormatOptions) -> Content:
        """Return the message."""

        def build_plain_text(text: str) -> dict[str, Any]:
            return {"type": "plain_text", "text": text, "emoji": False}

        lines = [line.translate(_SLACK_ESCAPES) for line in islice(_list_fields(event), MAX_LINES + 1)]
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
        # Compatible services can ignore the blocks and the flags, and parse `text` as Markdown with mentions.
        fallback_lines = (_MENTION.sub("@" + _ZERO_WIDTH_SPACE, line) for line in lines)
        fallback = _build_code_block(event.type, fallback_lines, _build_footer(event))
        return Content(_encode({"text": fallback, "blocks": blocks, **flags}))


class Teams(ChatFormat):
    """An Adaptive Card made of `TextRun` elements, which do not support Markdown."""

    name = "teams"
    label = "Microsoft Teams"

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

    def render(self, event: Event, options: FormatOptions) -> Content:
        """Return the message."""
        content = _build_code_block(f"**`{event.type}`**", _list_fields(event), f"`{_build_footer(event)}`")
        message = {
            "content": content,
            "allowed_mentions": {"parse": []},
            "flags": _DISCORD_SUPPRESS_EMBEDS,
        }
        return Content(_encode(message))


CHAT_FORMATS: Final = {each.name: each for each in (Slack(), Teams(), Discord())}


def _list_fields(event: Event) -> Iterator[str]:
    """Yield a `path: value` line for each value. A value has no line breaks that could imitate fields."""
    for line in _flatten(json.loads(event.data, parse_int=str, parse_float=str), ""):
        text = make_readable(line[:MAX_LINE_LENGTH])
        is_complete = max(len(line), len(text)) <= MAX_LINE_LENGTH
        yield text if is_complete else text[: MAX_LINE_LENGTH - 1] + _ELLIPSIS


def _build_code_block(head: str, lines: Iterable[str], tail: str) -> str:
    """Return Markdown that has the lines in a code block, and that fits in a Discord message."""
    # Consecutive backticks would end the code block.
    escaped = (line.replace("`", "`" + _ZERO_WIDTH_SPACE) for line in lines)
    limit = DISCORD_CONTENT_LENGTH - len(f"{head}\n```\n\n```\n{tail}")
    return "\n".join([head, "```", *_take_fitting_lines(escaped, limit, _count_utf16), "```", tail])


def _flatten(value: Any, path: str) -> Iterator[str]:
    if value and isinstance(value, dict | list):
        for key, item in value.items() if isinstance(value, dict) else enumerate(value):
            yield from _flatten(item, f"{path}.{key}" if path else str(key))
    else:
        yield f"{path or 'data'}: {value if isinstance(value, str) else json.dumps(value)}"


def _take_fitting_lines(lines: Iterable[str], limit: int, measure: Callable[[str], int]) -> Iterator[str]:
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
    backfill = " · backfill" if event.is_backfill else ""
    return f"{event.occurred_at} · {event.id}{backfill}{replay}"


def _count_utf16(text: str) -> int:
    """Count UTF-16 code units, which is the strictest interpretation of a limit in characters."""
    return len(text.encode("utf-16-le")) // 2


def _encode(message: dict[str, Any]) -> bytes:
    return json.dumps(message, ensure_ascii=False, separators=(",", ":")).encode()
