"""Rules for why events are undelivered, and for when waiting counts as a stall.

A stall is defined by the absence of progress, not by a list of faults, so that an unknown fault is reported
too.
"""

from collections.abc import Iterable, Mapping
from datetime import datetime, timedelta
from enum import StrEnum
from typing import Final

from ..errors.causes import Cause, FixedBy
from ..text.texts import translatable

# Due work is stalled after this long without progress.
STALL_PERIOD: Final = timedelta(minutes=15)

_NO_ACTION: Final = translatable("We need to fix this. No change to the receiver is required.")
UNKNOWN_STALL: Final = Cause(
    "stalled", translatable("A problem on our side is delaying the events."), _NO_ACTION, FixedBy.SENDER
)
TENANCY_STALL: Final = Cause(
    "tenancy_error",
    translatable("We could not look up the account, so the events have not been sent yet."),
    _NO_ACTION,
    FixedBy.SENDER,
)
SENDING_PAUSED_CAUSE: Final = Cause(
    "sending_paused",
    translatable("We have paused sending, so events are delayed on our side."),
    translatable("They are sent when we resume. No change to the receiver is required."),
    FixedBy.SENDER,
)
NOT_POLLED_CAUSE: Final = Cause(
    "not_polled",
    translatable("No consumer is polling this endpoint."),
    translatable("Start your consumer, and check that it uses the current token."),
)


def get_stall_start(
    due_at: datetime, explained_until: Iterable[datetime | None], now: datetime
) -> datetime | None:
    """Return when the work stopped making progress, or None if it is not stalled.

    Args:
        due_at: When the work became due.
        explained_until: The time of the last progress, and the end of each limit that holds the work. A limit
            can end in the future. None is ignored.
    """
    since = max([due_at, *filter(None, explained_until)])
    return since if now - since >= STALL_PERIOD else None


class Reason(StrEnum):
    """Why an endpoint has undelivered events. If several reasons apply, the first one is reported."""

    STALLED = "stalled"
    DISABLED = "disabled"
    PAUSED = "paused"
    SUSPENDED = "suspended"
    # No consumer polls a pull endpoint.
    NOT_POLLED = "not_polled"
    # The receiver asked for a delay.
    HELD = "held"
    FAILING = "failing"
    RATE_LIMITED = "rate_limited"
    # The endpoint works, but earlier events must be recovered or dismissed.
    MISSED = "missed"
    # The events are being sent, or are waiting for a scheduled retry.
    QUEUED = "queued"


# Who must act for each reason. The cause of a failure can name another party.
FIXED_BY: Final[Mapping[Reason, FixedBy]] = {
    Reason.STALLED: FixedBy.SENDER,
    Reason.DISABLED: FixedBy.RECEIVER,
    Reason.PAUSED: FixedBy.RECEIVER,
    Reason.SUSPENDED: FixedBy.SENDER,
    Reason.NOT_POLLED: FixedBy.RECEIVER,
    Reason.HELD: FixedBy.NOBODY,
    Reason.FAILING: FixedBy.RECEIVER,
    Reason.RATE_LIMITED: FixedBy.NOBODY,
    Reason.MISSED: FixedBy.RECEIVER,
    Reason.QUEUED: FixedBy.NOBODY,
}
