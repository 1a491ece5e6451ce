"""Rules and wording for operator alerts. Alerts are sent per cause, not per endpoint or event."""

import re
from collections.abc import Collection, Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta
from enum import Enum, auto
from html import escape
from typing import Final, Protocol

from .causes import Cause, FixedBy
from .states import EXPIRED, WINDOW_EXCEEDED
from .untrusted import escape_unprintable

# The alert delay. By then, a delivery under the `standard` policy has failed four times, so a brief outage
# that retries resolve causes no alert.
ALERT_DELAY: Final = timedelta(minutes=15)
# How often an alert is repeated while events keep failing permanently for the same cause.
ALERT_REPEAT_INTERVAL: Final = timedelta(days=1)
# The maximum number of causes per message. The remaining ones are reported in the next message.
MAX_CAUSES_PER_MESSAGE: Final = 10
MAX_SUBJECT_LENGTH: Final = 150
# The causes in a message share this many lines that name an endpoint. Each cause gets at least one.
MAX_LISTED_ENDPOINTS: Final = 10
# Discord rejects messages of more than 2,000 characters.
MAX_CHAT_LENGTH: Final = 2_000

# An unhealthy server alternates between these errors, so they are grouped as one cause.
_OUTAGE_ERRORS: Final = frozenset({"status_5xx", "timeout", "connect", "reset", "invalid_response", "dns"})


def get_failure_kind(error: str, state: str = "") -> str:
    """Return the key by which failures are grouped.

    A delivery that finished without a request is grouped by its state.
    """
    if state in (EXPIRED, WINDOW_EXCEEDED) and error in ("", "event_unavailable"):
        return state
    return "down" if error in _OUTAGE_ERRORS else error or state


def get_error_codes(kind: str) -> frozenset[str]:
    """Return the error codes that are grouped under `kind`."""
    return _OUTAGE_ERRORS if kind == "down" else frozenset({kind})


class AlertAction(Enum):
    """The action to take for a stored alert."""

    NONE = auto()
    REPORT_FAILURE = auto()
    REPORT_RECOVERY = auto()
    DELETE = auto()


class AlertState(Protocol):
    """The recorded state of a cause.

    Attributes:
        since: When the failures started.
        failing_at: When an endpoint was last seen failing. None if the alert is only about failed deliveries.
        told_at: When the last alert was sent.
        lost: The number of permanently failed events that have not been reported yet.
    """

    since: datetime
    failing_at: datetime | None
    told_at: datetime | None
    lost: int


def decide_alert(alert: AlertState, now: datetime) -> AlertAction:
    """Return the action to take for a cause at `now`."""
    seen_at, alerted_at = alert.failing_at, alert.told_at
    is_resolved = seen_at is not None and seen_at <= now - ALERT_DELAY
    if is_resolved and alerted_at is not None:
        return AlertAction.REPORT_RECOVERY
    is_new_failure = (
        seen_at is not None and seen_at >= now and (alerted_at is None or alerted_at < alert.since)
    )
    is_due = alerted_at is None or alerted_at <= now - ALERT_REPEAT_INTERVAL
    if is_new_failure or (alert.lost and is_due):
        return AlertAction.REPORT_FAILURE if alert.since <= now - ALERT_DELAY else AlertAction.NONE
    return AlertAction.DELETE if is_due and (seen_at is None or is_resolved) else AlertAction.NONE


@dataclass(frozen=True, slots=True)
class AffectedObject:
    """An endpoint or subscription that an alert names. `url` is its admin page, if that is known."""

    text: str
    url: str = ""


@dataclass(frozen=True, slots=True)
class AlertSection:
    """The paragraph of an alert message that describes one cause."""

    headline: str
    more: str = ""
    affected: Sequence[AffectedObject] = ()


def describe_failures(name: str, cause: Cause, since: str, *, webhooks: int, counts: str) -> AlertSection:
    """Describe failing endpoints. `name` is their owner, and `counts` summarizes the affected events."""
    headline = cause.message if name in cause.message else f"{name}: {cause.message}"
    number = "1 webhook has" if webhooks == 1 else f"{webhooks:,} webhooks have"
    return AlertSection(headline, f"{number} failed since {since}: {counts}. {_describe_fix(cause)}")


def describe_lost_events(
    name: str, cause: Cause, since: str, lost: str, *, is_fixed: bool = False
) -> AlertSection:
    """Describe permanently failed events. `is_fixed` means that the cause no longer applies."""
    headline = f"{name}: {lost} failed permanently since {since}."
    can_recover = cause.fixed_by is not FixedBy.NOBODY
    if is_fixed and can_recover:
        advice = "Deliveries are succeeding again. Recover the missing events."
        return AlertSection(headline, f"{advice} The cause at the time: {cause.message}")
    recover = " Then recover the missing events." if can_recover else ""
    return AlertSection(headline, f"{cause.message} {_describe_fix(cause)}{recover}")


def describe_disabled(name: str, count: int) -> AlertSection:
    """Describe endpoints that were disabled automatically."""
    number = "1 webhook was" if count == 1 else f"{count:,} webhooks were"
    return AlertSection(
        f"{name}: {number} disabled automatically.", "Fix the receiver, then recover the missing events."
    )


def describe_recovery(name: str, since: str, lost: str) -> AlertSection:
    """Describe endpoints that have recovered. `lost` is empty if no events are missing."""
    more = f"{lost} missing. Recover them." if lost else "No events are missing."
    return AlertSection(f"{name}: webhooks have been working again since {since}.", more)


def _describe_fix(cause: Cause) -> str:
    prefixes = {FixedBy.RECEIVER: "The receiver must fix this: ", FixedBy.SENDER: "You can fix this: "}
    return f"{prefixes.get(cause.fixed_by, '')}{cause.fix}"


def format_subject(sections: Sequence[AlertSection]) -> str:
    """Return the subject line of an alert message."""
    first = sections[0].headline
    subject = escape_unprintable(first if len(sections) == 1 else f"{first} And {len(sections) - 1:,} more")
    return subject if len(subject) <= MAX_SUBJECT_LENGTH else f"{subject[: MAX_SUBJECT_LENGTH - 1]}…"


def format_body(sections: Sequence[AlertSection]) -> str:
    """Return the message body, with one paragraph per cause."""
    paragraphs = []
    for section in sections:
        listed = section.affected[: max(1, MAX_LISTED_ENDPOINTS // len(sections))]
        lines = [section.headline, section.more]
        for each in listed:
            lines += [f"- {each.text}", each.url]
        if omitted := len(section.affected) - len(listed):
            lines.append(f"- and {omitted:,} more")
        paragraphs.append("\n".join(filter(None, lines)))
    return escape_unprintable("\n\n".join(paragraphs), keep="\n")


# Chat services turn these characters into mentions and links, even in bare host names, unless a zero-width
# space follows.
_CHAT_MARKUP: Final = re.compile(r"[.:@#\]](?=\S)")


def escape_for_chat(text: str, links: Collection[str] = ()) -> str:
    """Neutralize mentions, links and other chat markup, except in lines that are one of `links`."""
    return "\n".join(
        line if line in links else escape(_CHAT_MARKUP.sub("\\g<0>\u200b", line), quote=False)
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
