"""Count the events that an endpoint missed while it was disabled.

These events have no deliveries, so the counts of failed deliveries do not include them. A recovery, which is
a background job, can send them after the endpoint is enabled again.
"""

from dataclasses import replace
from datetime import datetime, timedelta
from typing import Final, NamedTuple

from django.db.models import Exists, OuterRef, Subquery
from django.utils import timezone

from .. import conf
from ..actions.access.actor import WEBHOOKS_REPLAY, Actor
from ..actions.access.visible import get_endpoint
from ..actions.jobs.recover import open_recovery_counter
from ..core.incidents import ATTEMPT_DELAY
from ..exceptions import ActionError
from ..models import AuditEntry, Endpoint
from ..ops.failures import FAILED_STATES
from ..ops.overview import MAX_COUNTED_DELIVERIES

# Pages offer to recover the missed events for this long after the endpoint is enabled again.
REMINDER_PERIOD: Final = timedelta(days=7)
FIRST_GENERATION: Final = 1


class MissedEvents(NamedTuple):
    """The start time of a recovery, and the number of events that it would send."""

    since: datetime
    total: int


def get_endpoint_with_downtime(actor: Actor, public_id: str) -> Endpoint:
    """Return an endpoint with the annotation `was_reenabled`.

    The annotation is true if the endpoint was enabled within REMINDER_PERIOD. If it is false,
    `find_missed_while_disabled()` can skip its query of the audit log.
    """
    enable_entries = AuditEntry.objects.filter(
        target_type="webhook",
        target_id=OuterRef("public_id"),
        action="webhook.enabled",
        created_at__gte=timezone.now() - REMINDER_PERIOD,
    )
    return get_endpoint(actor, public_id, was_reenabled=Exists(enable_entries))


def find_missed_while_disabled(actor: Actor, endpoint: Endpoint, now: datetime) -> MissedEvents | None:
    """Count the events that a recovery would send to an endpoint that was recently enabled again.

    The count includes the endpoint's failed deliveries. Return None if the endpoint missed no events while it
    was disabled, or if all of those events have been recovered.
    """
    period = _find_disabled_period(endpoint, now)
    if period is None:
        return None
    since, enabled_at = period
    # Counting requires the replay permission, which a read-only user lacks. Granting it here is safe, because
    # counting changes nothing and a read-only user can already list the same events.
    actor = replace(actor, permissions=frozenset({*actor.permissions, WEBHOOKS_REPLAY}))
    try:
        with open_recovery_counter(actor, endpoint) as count_events:
            # Count the disabled period first. If all of its events have been recovered, the later events do
            # not need to be scanned.
            if not count_events(since, enabled_at):
                return None
            since = min([since, *_list_failed_event_times(endpoint)])
            return MissedEvents(since, count_events(since, None))
    except ActionError:  # The count is too large or too slow. The page shows only the failed deliveries.
        return None


def _find_disabled_period(endpoint: Endpoint, now: datetime) -> tuple[datetime, datetime] | None:
    """Return the time range in which the endpoint was recently disabled, or None.

    Only periods that ended within REMINDER_PERIOD count. If there are several, the range extends from the
    start of the first period to the end of the last.
    """
    # Enabling an endpoint increases its `generation` counter, so an endpoint in its first generation has
    # never been enabled again.
    if not endpoint.state.enabled or endpoint.state.generation == FIRST_GENERATION:
        return None
    if not getattr(endpoint, "was_reenabled", True):
        return None
    entries = AuditEntry.objects.using(conf.current().DATABASE).filter(
        target_type="webhook", target_id=endpoint.public_id
    )
    disable_entries = entries.filter(action="webhook.disabled", created_at__lte=OuterRef("created_at"))
    enable_entries = entries.filter(action="webhook.enabled", created_at__gte=now - REMINDER_PERIOD)
    last_disabled_at = Subquery(disable_entries.order_by("-pk").values("created_at")[:1])
    periods = list(enable_entries.order_by("pk").values_list(last_disabled_at, "created_at"))
    if not periods:
        return None
    disabled_at, enabled_at = periods[0][0], periods[-1][1]
    since = (disabled_at or endpoint.created_at) - ATTEMPT_DELAY
    return max(since, endpoint.created_at), enabled_at


def _list_failed_event_times(endpoint: Endpoint) -> list[datetime]:
    failed = endpoint.deliveries.using(conf.current().DATABASE).filter(
        state__in=FAILED_STATES, first_delivered_at=None
    )
    return list(failed.order_by("-event_id").values_list("occurred_at", flat=True)[:MAX_COUNTED_DELIVERIES])
