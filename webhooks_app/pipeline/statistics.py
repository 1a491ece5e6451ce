"""Count attempts and finished deliveries in the transaction that records them.

Callers hold the locks on the endpoints' state rows, so no other transaction updates the same counters.
"""

from collections import Counter, defaultdict
from collections.abc import Mapping, Sequence
from datetime import datetime
from typing import NamedTuple

from ..core.histogram import get_bucket
from ..db.dialect import get_column_types
from ..db.transactions import Tx, db_now
from ..models import Attempt, Statistic
from .admission import EndpointOwner
from .work import FailedDelivery

# The maximum number of distinct groups per hour and process. The limit per owner exists because an owner can
# delete endpoints and create new ones.
MAX_GROUPS_PER_ENDPOINT = 500
MAX_GROUPS_PER_OWNER = 5_000

DELIVERED, RETRIED, FAILED = Statistic.Outcome.values
_KEY = "at, endpoint_id, event_type, outcome, error, http_status, latency"
_STATE_COLUMNS = Statistic.STATE_COLUMNS
_ATTEMPT_TYPES = get_column_types(Statistic, f"{_KEY}, count")
_ALL_TYPES = get_column_types(Statistic, f"{_KEY}, count, {', '.join(_STATE_COLUMNS)}")
ADD_ON_CONFLICT = f"ON CONFLICT ({_KEY}) DO UPDATE SET " + ", ".join(
    f"{column} = webhooks_app_statistic.{column} + excluded.{column}" for column in ("count", *_STATE_COLUMNS)
)

_DELIVERY_DETAILS = """SELECT d.id, (SELECT type FROM webhooks_app_event WHERE id = d.event_id), e.tenant_id,
COALESCE(e.partner_id, (SELECT partner_id FROM webhooks_app_tenant WHERE id = e.tenant_id))
FROM webhooks_app_delivery d LEFT JOIN webhooks_app_endpoint e ON e.id = d.endpoint_id WHERE {}"""


class Group(NamedTuple):
    """The primary key of a Statistic row, without the minute."""

    endpoint_id: int
    event_type: str
    outcome: str
    error: str
    http_status: int
    latency: int

    def without_details(self) -> "Group":
        """Return the group without the values that a customer can choose freely."""
        return self._replace(event_type="", http_status=0)


class GroupLimiter:
    """Limits the number of distinct groups that this process writes in an hour.

    Customers choose event types, and receivers choose status codes and response times. Without a limit they
    could fill the table that every overview reads.
    """

    def __init__(self) -> None:
        self._hour: datetime | None = None
        self._seen: dict[int, set[Group]] = {}
        self._per_owner: Counter[EndpointOwner] = Counter()

    def limit(self, group: Group, owner: EndpointOwner, now: datetime) -> Group:
        """Return the group, without its details if its endpoint or owner has reached the limit."""
        hour = now.replace(minute=0, second=0, microsecond=0)
        if hour != self._hour:
            self._hour, self._seen, self._per_owner = hour, {}, Counter()
        seen = self._seen.setdefault(group.endpoint_id, set())
        if group not in seen:
            if len(seen) >= MAX_GROUPS_PER_ENDPOINT or self._per_owner[owner] >= MAX_GROUPS_PER_OWNER:
                return group.without_details()
            seen.add(group)
            self._per_owner[owner] += any(owner)
        return group


limiter = GroupLimiter()


def count_delivered(tx: Tx, attempt: Attempt, now: datetime) -> None:
    """Count an attempt as successful when its receipt arrives."""
    status, latency = attempt.http_status or 0, get_bucket(attempt.duration_ms)
    add_counts(
        tx, {Group(attempt.endpoint_id, attempt.event_type, DELIVERED, "", status, latency): 1}, {}, now
    )


def count_finished_without_request(tx: Tx, deliveries: Sequence[FailedDelivery]) -> None:
    """Count deliveries that finished unsuccessfully for a reason other than a failed attempt."""
    if not deliveries:
        return
    # The caller's timestamp can be old, as in a long pruning run. Its minute may already be in the totals.
    now = db_now(tx.alias)
    by_id = {delivery.delivery_id: delivery for delivery in deliveries}
    condition, ids = tx.dialect.in_condition("d.id", sorted(by_id))
    tx.execute(_DELIVERY_DETAILS.format(condition), ids)
    states: dict[Group, Counter[str]] = defaultdict(Counter)
    for delivery_id, event_type, tenant_id, partner_id in tx.fetchall():
        delivery = by_id[delivery_id]
        group = Group(delivery.endpoint_id, event_type or "", FAILED, delivery.error, 0, Statistic.NO_REQUEST)
        owner = (tenant_id, None) if partner_id is None else (None, partner_id)
        states[limiter.limit(group, owner, now)][delivery.state] += 1
    add_counts(tx, dict.fromkeys(states, 0), states, now)


def add_counts(
    tx: Tx, attempts: Mapping[Group, int], states: Mapping[Group, Counter[str]], now: datetime
) -> None:
    """Add attempts and final states to the current minute. Each group in `states` must be in `attempts`."""
    if not attempts:
        return
    minute = tx.dialect.adapt_datetime(now.replace(second=0, microsecond=0))
    # Most batches have no permanent failure, and use the shorter statement.
    types, columns = (_ALL_TYPES, _STATE_COLUMNS) if states else (_ATTEMPT_TYPES, ())
    rows = [
        (minute, *group, count, *(states[group][column] if group in states else 0 for column in columns))
        for group, count in sorted(attempts.items())
    ]
    tx.insert("webhooks_app_statistic", types, rows, suffix=ADD_ON_CONFLICT)
