"""What operators are told of webhooks, and when: a cause once, not every webhook and event."""

import re
from collections.abc import Collection, Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta
from enum import Enum, auto
from html import escape
from typing import Final, Protocol

from .causes import Cause, FixedBy
from .states import EXPIRED, WINDOW_EXCEEDED
from .untrusted import printable

# By then a delivery under `standard` has failed four times: what retries cure within minutes wakes nobody.
AFTER: Final = timedelta(minutes=15)
# Events that go on being lost for a reason that was told.
AGAIN: Final = timedelta(days=1)
# A message has room for so many causes; the others are told by the next one.
MOST_TOLD: Final = 10
MAX_SUBJECT: Final = 150
# The causes in a message share this many lines that name an endpoint. Each cause gets at least one.
MAX_NAMED: Final = 10
# Discord rejects messages of more than 2,000 characters.
MAX_CHAT_LENGTH: Final = 2_000

# A server in trouble fails now in one of these ways, now in another.
_DOWN: Final = frozenset({"status_5xx", "timeout", "connect", "reset", "invalid_response", "dns"})


def kind_of(error: str, state: str = "") -> str:
    """Return what failures are grouped by; a delivery that ended without a request has only its state."""
    if state in (EXPIRED, WINDOW_EXCEEDED) and error in ("", "event_unavailable"):
        return state
    return "down" if error in _DOWN else error or state


def errors_of(kind: str) -> frozenset[str]:
    """Return the error codes of a kind."""
    return _DOWN if kind == "down" else frozenset({kind})


class News(Enum):
    """What is to be done about a cause now."""

    NONE = auto()
    TROUBLE = auto()
    OVER = auto()
    FORGET = auto()


class Facts(Protocol):
    """What is known of a cause: since when, when it was last seen, and when people were told.

    `failing_at` is None for one that only loses events; of `lost` ones nobody was told.
    """

    since: datetime
    failing_at: datetime | None
    told_at: datetime | None
    lost: int


def news(facts: Facts, now: datetime) -> News:
    """Decide what is to be told now."""
    seen_at, told_at = facts.failing_at, facts.told_at
    is_over = seen_at is not None and seen_at <= now - AFTER
    if is_over and told_at is not None:
        return News.OVER
    fails_anew = seen_at is not None and seen_at >= now and (told_at is None or told_at < facts.since)
    is_due = told_at is None or told_at <= now - AGAIN
    if fails_anew or (facts.lost and is_due):
        return News.TROUBLE if facts.since <= now - AFTER else News.NONE
    return News.FORGET if is_due and (seen_at is None or is_over) else News.NONE


@dataclass(frozen=True, slots=True)
class Affected:
    """An endpoint or subscription that an alert names. `url` is its admin page, if that is known."""

    text: str
    url: str = ""


@dataclass(frozen=True, slots=True)
class Story:
    """The paragraph of an alert message that describes one cause."""

    headline: str
    more: str = ""
    affected: Sequence[Affected] = ()


def fails(name: str, cause: Cause, since: str, *, webhooks: int, counts: str) -> Story:
    """Tell of webhooks that fail; `name` says whose, `counts` how many events wait and are lost."""
    headline = cause.message if name in cause.message else f"{name}: {cause.message}"
    number = "1 webhook has" if webhooks == 1 else f"{webhooks:,} webhooks have"
    return Story(headline, f"{number} failed since {since}: {counts}. {_remedy(cause)}")


def gives_up(name: str, cause: Cause, since: str, lost: str, *, is_fixed: bool = False) -> Story:
    """Describe permanently failed events. `is_fixed` means that the cause no longer applies."""
    headline = f"{name}: {lost} failed permanently since {since}."
    can_recover = cause.fixed_by is not FixedBy.NOBODY
    if is_fixed and can_recover:
        advice = "Deliveries are succeeding again. Recover the missing events."
        return Story(headline, f"{advice} The cause at the time: {cause.message}")
    recover = " Then recover the missing events." if can_recover else ""
    return Story(headline, f"{cause.message} {_remedy(cause)}{recover}")


def disabled(name: str, count: int) -> Story:
    """Describe endpoints that were disabled automatically."""
    number = "1 webhook was" if count == 1 else f"{count:,} webhooks were"
    return Story(
        f"{name}: {number} disabled automatically.", "Fix the receiver, then recover the missing events."
    )


def works_again(name: str, since: str, lost: str) -> Story:
    """Tell that webhooks work again, and what they lack; `lost` is "" for nothing."""
    more = f"{lost} missing. Recover them." if lost else "No events are missing."
    return Story(f"{name}: webhooks have been working again since {since}.", more)


def _remedy(cause: Cause) -> str:
    whose = {FixedBy.RECEIVER: "The receiver must fix this: ", FixedBy.SENDER: "You can fix this: "}
    return f"{whose.get(cause.fixed_by, '')}{cause.fix}"


def subject_of(stories: Sequence[Story]) -> str:
    """Return the subject of a message that tells all of these."""
    first = stories[0].headline
    subject = printable(first if len(stories) == 1 else f"{first} And {len(stories) - 1:,} more")
    return subject if len(subject) <= MAX_SUBJECT else f"{subject[: MAX_SUBJECT - 1]}…"


def text_of(stories: Sequence[Story]) -> str:
    """Return the message body, with one paragraph per cause."""
    paragraphs = []
    for story in stories:
        named = story.affected[: max(1, MAX_NAMED // len(stories))]
        lines = [story.headline, story.more]
        for each in named:
            lines += [f"- {each.text}", each.url]
        if omitted := len(story.affected) - len(named):
            lines.append(f"- and {omitted:,} more")
        paragraphs.append("\n".join(filter(None, lines)))
    return printable("\n\n".join(paragraphs), keep="\n")


# Chats make mentions and links of these signs, even of bare host names, unless a blank without width follows.
_LIVELY: Final = re.compile(r"[.:@#\]](?=\S)")


def for_chat(text: str, links: Collection[str] = ()) -> str:
    """Neutralize mentions, links and other chat markup, except in lines that are one of `links`."""
    return "\n".join(
        line if line in links else escape(_LIVELY.sub("\\g<0>\u200b", line), quote=False)
        for line in text.split("\n")
    )


def split_for_chat(text: str) -> list[str]:
    """Split a long message between lines, so that every supported chat service accepts the parts."""
    parts: list[str] = []
    for line in text.split("\n"):
        if parts and len(parts[-1]) + len(line) < MAX_CHAT_LENGTH:
            parts[-1] += f"\n{line}"
        elif line:
            parts.append(line)
    return parts
