"""Rules for when an endpoint's owner is emailed about an incident.

An incident is the period from an endpoint's first failure until the endpoint works again.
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


def get_due_stage(
    condition: EndpointCondition,
    *,
    started_at: datetime,
    notified_stage: str,
    notified_at: datetime | None,
    now: datetime,
) -> Stage | None:
    """Return the stage to notify the owner of, or None if no email is due.

    If the incident has passed several stages since the last email, only the latest stage is returned.

    Args:
        started_at: When the incident started.
        notified_stage: The stage of the last email, or an empty string if no email has been sent.
        notified_at: When the last email was sent.
    """
    if condition.is_not_polled:
        return None if notified_stage == Stage.NOT_POLLED else Stage.NOT_POLLED
    if condition.working_at and condition.working_at > started_at:
        return Stage.RECOVERED if notified_stage else None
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
