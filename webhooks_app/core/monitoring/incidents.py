"""Rules for when an endpoint's owner is emailed about an incident.

An incident is the period from an endpoint's first failure until it is repaired. A success alone does not show
that, because a receiver can accept some events and reject others.
"""

from dataclasses import dataclass
from datetime import datetime, timedelta
from enum import StrEnum
from typing import Final

# The owner is emailed once an endpoint has been failing for this long. The delay also limits how often the
# owner of an unstable endpoint is emailed.
FAILING_DELAY: Final = timedelta(minutes=15)
# The owner is emailed a warning halfway to automatic disabling. This email does not depend on the policy's
# `auto_disable.warnings`.
WARNING_PROGRESS: Final = 0.5
# Missed events are reported once the other retries have finished, so that one email covers them all. They
# wait at most this long for that, and at least this long after the owner's last email.
MISSED_INTERVAL: Final = timedelta(days=1)
# An event's first attempt normally happens within this time after the event occurred. A search for the events
# of an incident starts this long before the first failure, so that it also finds the event that failed first.
ATTEMPT_DELAY: Final = timedelta(minutes=1)


class Stage(StrEnum):
    """The stages of an incident, in order. Each has an email template of the same name."""

    FAILING = "failing"
    NOT_POLLED = "not_polled"
    WARNING = "warning"
    DISABLED = "disabled"
    RECOVERED = "recovered"
    # Unlike the others, this email can be due at any stage or without an incident, and changes neither.
    MISSED = "missed"


@dataclass(frozen=True, slots=True)
class EndpointCondition:
    """The parts of an endpoint's state that determine the stage of its incident."""

    # When the current failures began. None if the endpoint is healthy, paused or disabled.
    failing_since: datetime | None
    # The progress toward automatic disabling, which happens at 1.
    disable_progress: float
    auto_disabled_at: datetime | None
    # The time of the latest success. None if the endpoint is failing or disabled.
    working_at: datetime | None
    # Whether this is a pull endpoint that no consumer polls.
    is_not_polled: bool = False
    # Whether the reported failure was that of the whole receiver, and not of particular events.
    was_down: bool = False
    # Whether any delivery waits for a retry.
    has_retries: bool = False
    # Whether the receiver has accepted an event that had failed, since the last stage was reported.
    has_accepted_retry: bool = False
    # When the first event was missed that no email has counted. None if there is none.
    missed_since: datetime | None = None


def get_due_stage(
    condition: EndpointCondition,
    *,
    started_at: datetime,
    notified_stage: str,
    notified_at: datetime | None,
    emailed_at: datetime | None,
    now: datetime,
) -> Stage | None:
    """Return the stage to notify the owner of, or None if no email is due.

    If the incident has passed several stages since the last email, only the latest stage is returned.

    Args:
        started_at: When the incident started.
        notified_stage: The last stage that was reported, or an empty string if there is none.
        notified_at: When that stage was reported.
        emailed_at: When the last email of any kind was sent, even about an earlier incident.
    """
    stage = _get_next_stage(
        condition, started_at=started_at, notified_stage=notified_stage, notified_at=notified_at, now=now
    )
    if stage is not None:
        return stage
    if condition.failing_since and not notified_stage:  # The email about the failures will count the events.
        return None
    if condition.missed_since is None or (emailed_at and now - emailed_at < MISSED_INTERVAL):
        return None
    delay = MISSED_INTERVAL if condition.has_retries else FAILING_DELAY
    return Stage.MISSED if now - condition.missed_since >= delay else None


def _get_next_stage(
    condition: EndpointCondition,
    *,
    started_at: datetime,
    notified_stage: str,
    notified_at: datetime | None,
    now: datetime,
) -> Stage | None:
    if condition.is_not_polled:
        return None if notified_stage == Stage.NOT_POLLED else Stage.NOT_POLLED
    if condition.working_at and condition.working_at > started_at:
        # In the later stages, the receiver accepted nothing for a long time, so any success shows a repair.
        was_down = condition.was_down or notified_stage != Stage.FAILING
        is_repaired = was_down or condition.has_accepted_retry or not condition.has_retries
        return Stage.RECOVERED if notified_stage and is_repaired else None
    if since := condition.auto_disabled_at:
        stage = Stage.DISABLED
    elif (since := condition.failing_since) and condition.disable_progress >= WARNING_PROGRESS:
        stage = Stage.WARNING
    elif since and now - since >= FAILING_DELAY:
        stage = Stage.FAILING
    else:
        return None
    # The stages start again if the owner enables the endpoint without fixing it.
    if notified_at is None or (notified_stage in (Stage.DISABLED, Stage.NOT_POLLED) and since > notified_at):
        return stage
    order = list(Stage)
    return stage if order.index(stage) > order.index(Stage(notified_stage)) else None
