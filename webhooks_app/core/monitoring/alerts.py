"""Rules and wording for the alerts that are sent to the operator.

Failures are grouped by endpoint owner and by cause, such as an outage or a TLS error. Each group has one
stored alert, so the operator does not get a message for each endpoint or event.
"""

import re
from collections.abc import Collection, Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta
from enum import Enum, auto
from html import escape
from typing import Final, NamedTuple, Protocol

from ..errors.causes import Cause, FixedBy
from ..states import EXPIRED, WINDOW_EXCEEDED
from ..text.readable import make_block_readable, make_readable

# An alert is sent only after failures have continued for this long, so that a brief outage causes no alert.
# Under the `standard` policy, a delivery is attempted four times in this period. A cause counts as resolved
# once its failures have stopped for the same length of time.
ALERT_DELAY: Final = timedelta(minutes=15)
# How often an alert is repeated while more deliveries fail for its cause, or a stall lasts.
ALERT_REPEAT_INTERVAL: Final = timedelta(days=1)
# The minimum time between two alerts about one problem of the installation that keeps spreading.
MIN_UPDATE_INTERVAL: Final = timedelta(minutes=5)
# The maximum number of causes that a message describes. It summarizes the other causes of receivers.
MAX_CAUSES_PER_MESSAGE: Final = 10
MAX_SUBJECT_LENGTH: Final = 150
# The maximum number of endpoints that a message lists. The paragraphs share this number equally, so two
# paragraphs list up to five endpoints each. Every paragraph can list at least one endpoint.
MAX_LISTED_ENDPOINTS: Final = 10
# Discord rejects messages of more than 2,000 characters.
MAX_CHAT_LENGTH: Final = 2_000

# An unhealthy server alternates between these errors, so they are grouped as one cause.
_OUTAGE_ERRORS: Final = frozenset({"status_5xx", "timeout", "connect", "reset", "invalid_response", "dns"})


def get_failure_kind(error: str, state: str = "") -> str:
    """Return the key by which failures are grouped, which is stored as the alert's cause.

    The key is usually the error code. All errors that indicate an outage share the key `down`. A delivery
    that finished without a request is grouped by its state.
    """
    if state in (EXPIRED, WINDOW_EXCEEDED) and error in ("", "event_unavailable", "endpoint_disabled"):
        return state
    return "down" if error in _OUTAGE_ERRORS else error or state


def get_error_codes(kind: str) -> frozenset[str]:
    """Return the error codes that are grouped under `kind`."""
    return _OUTAGE_ERRORS if kind == "down" else frozenset({kind})


class AlertAction(Enum):
    """The action to take for a stored alert."""

    NONE = auto()
    REPORT_FAILURE = auto()
    # Report that the endpoints work again. This is unrelated to a recovery job, which queues missed events.
    REPORT_RECOVERY = auto()
    DELETE = auto()


class AlertState(Protocol):
    """The stored state of the alert for one cause.

    Attributes:
        since: When the failures started.
        failing_at: When an endpoint was last seen failing. None if the alert is only about failed deliveries.
        told_at: When the last message about this cause was sent. None if no message has been sent.
        lost: The number of failed deliveries that have not been reported yet.
    """

    since: datetime
    failing_at: datetime | None
    told_at: datetime | None
    lost: int


def _is_reported(alert: AlertState) -> bool:
    """Return whether a message has been sent since the failures became old enough to report."""
    return alert.told_at is not None and alert.told_at >= alert.since + ALERT_DELAY


def get_problem_start(alert: AlertState, newest_case_at: datetime, now: datetime) -> datetime:
    """Return the new `since` of an alert about the installation: the start of its first unreported case.

    Args:
        newest_case_at: When the newest case of the problem started, or `now` if that is unknown.
    """
    if alert.told_at is None or not _is_reported(alert):
        return min(alert.since, newest_case_at)
    if newest_case_at < now and alert.told_at <= now - MIN_UPDATE_INTERVAL:
        return max(alert.since, newest_case_at)
    return alert.since


def decide_alert(alert: AlertState, now: datetime, *, is_stall: bool = False) -> AlertAction:
    """Return the action to take for a cause at `now`.

    With `is_stall`, the alert is repeated for as long as the cause lasts.
    """
    last_failing_at, last_sent_at = alert.failing_at, alert.told_at
    is_resolved = last_failing_at is not None and last_failing_at <= now - ALERT_DELAY
    if is_resolved and last_sent_at is not None:
        return AlertAction.REPORT_RECOVERY
    is_failing = last_failing_at is not None and last_failing_at >= now
    is_new_failure = is_failing and not _is_reported(alert)
    can_send_again = last_sent_at is None or last_sent_at <= now - ALERT_REPEAT_INTERVAL
    if is_new_failure or (can_send_again and (alert.lost or (is_stall and is_failing))):
        return AlertAction.REPORT_FAILURE if alert.since <= now - ALERT_DELAY else AlertAction.NONE
    return (
        AlertAction.DELETE
        if can_send_again and (last_failing_at is None or is_resolved)
        else AlertAction.NONE
    )


@dataclass(frozen=True, slots=True)
class AffectedObject:
    """An endpoint or topic subscription that an alert names. `url` is its admin page, or empty."""

    text: str
    url: str = ""


@dataclass(frozen=True, slots=True)
class AlertSection:
    """The paragraph of an alert message that describes one cause.

    Attributes:
        headline: The first line. The headline of the first section is also the message's subject.
        details: The details and advice that follow the headline.
        affected: The endpoints or topic subscriptions to list below the details.
    """

    headline: str
    details: str = ""
    affected: Sequence[AffectedObject] = ()


def describe_failures(
    owner_name: str, cause: Cause, since: str, *, webhooks: int, counts: str
) -> AlertSection:
    """Describe endpoints that are failing.

    `webhooks` is the number of endpoints, and `counts` is a phrase that counts the affected events.
    """
    headline = cause.message if owner_name in cause.message else f"{owner_name}: {cause.message}"
    count_phrase = "1 endpoint has" if webhooks == 1 else f"{webhooks:,} endpoints have"
    return AlertSection(headline, f"{count_phrase} failed since {since}: {counts}. {_describe_fix(cause)}")


def describe_failed_deliveries(
    owner_name: str, cause: Cause, since: str, count_phrase: str, *, is_fixed: bool = False
) -> AlertSection:
    """Describe deliveries that finished without success.

    `count_phrase` is a text such as "3 events". `is_fixed` means that the cause no longer applies.
    """
    headline = f"{owner_name}: {count_phrase} could not be delivered and will not be retried (since {since})."
    can_recover = cause.fixed_by is not FixedBy.NOBODY
    if is_fixed and can_recover:
        advice = "Deliveries are succeeding again. Start a recovery to send the missed events."
        return AlertSection(headline, f"{advice} Cause of the earlier failures: {cause.message}")
    recovery_advice = " Then start a recovery to send the missed events." if can_recover else ""
    return AlertSection(headline, f"{cause.message} {_describe_fix(cause)}{recovery_advice}")


def describe_disabled(owner_name: str, count: int) -> AlertSection:
    """Describe endpoints that were disabled automatically."""
    count_phrase = "1 endpoint was" if count == 1 else f"{count:,} endpoints were"
    return AlertSection(
        f"{owner_name}: {count_phrase} disabled automatically.",
        "Fix the receiver and enable each endpoint. Then start a recovery to send the missed events.",
    )


def describe_recovery(owner_name: str, since: str, count_phrase: str) -> AlertSection:
    """Describe endpoints that are working again.

    `count_phrase` counts the failed deliveries, as in "3 events". It is empty if there are none.
    """
    details = "The endpoints missed no events."
    if count_phrase:
        details = f"The endpoints missed {count_phrase}. Start a recovery to send the missed events."
    return AlertSection(f"{owner_name}: endpoints have been working again since {since}.", details)


class ReceiverTotals(NamedTuple):
    """The number of endpoints that can cause alerts, and how many of them have a problem."""

    endpoints: int
    failing: int
    failing_owners: int
    disabled: int


def describe_totals(
    totals: ReceiverTotals, *, failed_deliveries: int, omitted_problems: int, omitted_endings: int
) -> AlertSection:
    """Describe all receivers together, and count the alerts for which the message has no room."""
    facts = [f"{totals.failing:,} of {totals.endpoints:,} endpoints are failing."]
    if totals.disabled:
        facts.append(f"Disabled automatically: {totals.disabled:,}.")
    if failed_deliveries:
        facts.append(f"Deliveries that have failed permanently: {failed_deliveries:,}.")
    details = []
    if omitted_problems:
        details.append(f"New problems that this message does not describe: {omitted_problems:,}.")
    if omitted_endings:
        details.append(f"Ended problems that this message does not describe: {omitted_endings:,}.")
    details.append("The admin's overview leads to all endpoints that need attention.")
    return AlertSection(" ".join(facts), " ".join(details))


def _describe_fix(cause: Cause) -> str:
    prefixes = {FixedBy.RECEIVER: "The receiver must fix this: ", FixedBy.SENDER: "You can fix this: "}
    return f"{prefixes.get(cause.fixed_by, '')}{cause.fix}"


def format_subject(sections: Sequence[AlertSection]) -> str:
    """Return the subject line of an alert message."""
    headline = sections[0].headline
    subject = make_readable(headline if len(sections) == 1 else f"{headline} And {len(sections) - 1:,} more")
    return subject if len(subject) <= MAX_SUBJECT_LENGTH else f"{subject[: MAX_SUBJECT_LENGTH - 1]}…"


def format_body(sections: Sequence[AlertSection]) -> str:
    """Return the message body, with one paragraph per cause."""
    paragraphs = []
    for section in sections:
        listed = section.affected[: max(1, MAX_LISTED_ENDPOINTS // len(sections))]
        lines = [section.headline, section.details]
        for affected_object in listed:
            lines += [f"- {affected_object.text}", affected_object.url]
        if omitted_count := len(section.affected) - len(listed):
            lines.append(f"- and {omitted_count:,} more")
        paragraphs.append("\n".join(filter(None, lines)))
    return make_block_readable("\n\n".join(paragraphs))


# Chat services use these characters to detect mentions and links, including links to bare host names. A
# zero-width space after the character prevents the detection.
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
