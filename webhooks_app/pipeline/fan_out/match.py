"""Match events to endpoints, and decide how many deliveries fit into one fan-out batch."""

from collections import Counter
from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass, field
from datetime import UTC, datetime
from functools import lru_cache
from json import loads
from operator import attrgetter, itemgetter
from typing import Any, NamedTuple

from django.db import DatabaseError, InterfaceError

from ...conf import current
from ...core.json.stored_json import read_object, read_optional_strings, read_strings
from ...core.matching.channels import split_channels
from ...core.matching.debounce import read_debounce
from ...core.matching.subscriptions import NONE, EventAttributes, Subscription, is_subscribed
from ...db.dialect import Fragment
from ...db.transactions import Tx, logger, open_committed_cursor
from ..events.filters import PayloadFilter, load_filter
from .entries import Entry

# Many events have the same attributes, so they share one instance.
_get_attributes = lru_cache(maxsize=1_024)(EventAttributes)


@dataclass(slots=True)
class Item:
    """An event to fan out.

    Attributes:
        entry: the outbox entry, or None for an operational event.
        key: the primary key of the Event row, if the row exists.
        after: the endpoint ID after which a partial fan-out resumes.
        filtered_out: the IDs of the endpoints whose payload filter rejects the event.
        unfiltered: the IDs of the endpoints whose payload filter could not be applied.
        is_bulk: the event's unordered deliveries give way to live traffic.
    """

    public_id: str
    attributes: EventAttributes
    occurred_at: str
    recorded_at: str
    expires_at: str | None = None
    entry: Entry | None = None
    key: int | None = None
    after: int = 0
    filtered_out: Collection[int] = ()
    unfiltered: Collection[int] = ()
    is_bulk: bool = False

    @classmethod
    def from_entry(cls, entry: Entry, partner_id: str | None, key: int | None, after: int) -> Item:
        """Build the item for an outbox entry whose tenant belongs to `partner_id`."""
        attributes = _get_attributes(
            type=entry.type,
            tenant_id=entry.tenant_id,
            partner_id=partner_id,
            identity_id=entry.identity_id,
            environment=entry.environment,
            channels=split_channels(entry.channels),
        )
        return cls(
            public_id=entry.event_id,
            attributes=attributes,
            occurred_at=entry.occurred_at,
            recorded_at=entry.recorded_at,
            expires_at=entry.expires_at,
            entry=entry,
            key=key,
            after=after,
        )


def parse_entry_time(text: str) -> datetime:
    """Parse a timestamp of an `Entry`."""
    timestamp = datetime.fromisoformat(text)
    return timestamp if timestamp.tzinfo else timestamp.replace(tzinfo=UTC)


def is_finished_in(snapshot: str, transaction: int | None) -> bool:
    """Return whether a transaction had finished in a PostgreSQL snapshot (`xmin:xmax:xip_list`).

    `transaction` is None for entries from before transaction IDs were stored. A MySQL snapshot is a JSON
    array of the finished ranges.
    """
    if transaction is None:
        return True
    if snapshot.startswith("["):
        return any(first <= transaction <= last for first, last in loads(snapshot))
    _, xmax, in_progress = snapshot.split(":")
    return transaction < int(xmax) and str(transaction) not in in_progress.split(",")


class EndpointCreation(NamedTuple):
    """The time at which an endpoint was created, and the outbox database's snapshot at that time."""

    at: datetime
    snapshot: str

    def is_after(self, item: Item) -> bool:
        """Return whether the endpoint was created after the event was committed."""
        if item.entry is None:
            return False
        recorded_at = parse_entry_time(item.recorded_at)
        # The snapshot alone is not enough, because transaction IDs restart when a database is restored on
        # another server. The event must therefore also have an earlier timestamp than the endpoint.
        return recorded_at < self.at and is_finished_in(self.snapshot, item.entry.transaction_id)


def read_transaction_snapshots() -> dict[str, str]:
    """Return the current transaction snapshot of each outbox database.

    A new endpoint stores the snapshots, so that fan-out can skip events that were committed before the
    endpoint was created. An unavailable database is omitted. The endpoint then receives all events that are
    pending in that database, which is safer than missing some.
    """
    result = {}
    for alias in current().OUTBOX_DATABASES:
        try:
            with open_committed_cursor(alias) as tx:
                tx.execute(tx.dialect.snapshot_sql)
                (result[alias],) = tx.fetchone()
        except (DatabaseError, InterfaceError) as error:
            logger.warning("Outbox database %s is unavailable: %s", alias, type(error).__name__)
    return result


# Compiled subscriptions are cached, because every batch reads the same rows. A subscription whose event,
# identity and channel lists have more characters than this is not cached, to limit the memory.
MAX_CACHED_FILTER_LENGTH = 1_000

_READ_ENDPOINTS = """
    SELECT
        e.id,
        e.tenant_id,
        e.partner_id,
        e.environment,
        e.events,
        %(identities)s AS identity_ids,
        e.chosen_by_partner,
        e.ordering,
        CASE WHEN e.created_at > %(oldest)s THEN e.created_at END AS created_at,
        CASE WHEN e.created_at > %(oldest)s THEN e.snapshots END AS snapshots,
        e.channels,
        e."filter",
        CASE WHEN e."filter" IS NOT NULL THEN e.formats END AS formats,
        e.debounce
    FROM webhooks_app_endpoint e
    WHERE e.deleted_at IS NULL
        AND (SELECT enabled %(state)s)
        AND (
            e.tenant_id IN %(tenants)s
            OR e.partner_id IN %(partners)s
            OR (e.tenant_id IS NULL AND e.partner_id IS NULL)
        )
"""


class _EndpointRow(NamedTuple):
    id: int
    tenant_id: str | None
    partner_id: str | None
    environment: str
    events: str
    identity_ids: str | None
    chosen_by_partner: str | None
    ordering: str
    created_at: Any
    snapshots: str | None
    channels: str | None
    filter: str | None
    formats: str | None
    debounce: str | None


# The columns that define a subscription, which are also its cache key.
_get_subscription_values = attrgetter(
    "id", "tenant_id", "partner_id", "environment", "events", "identity_ids", "chosen_by_partner", "channels"
)


@dataclass(slots=True)
class Subscribers:
    """Subscriptions grouped by scope. Each list is sorted by endpoint ID.

    Attributes:
        orderings: the ordering mode of each ordered endpoint.
        partner_configured: the tenant ID and the partner ID of each endpoint whose URL a partner configured.
        creations: when each endpoint was created, for the endpoints that are newer than some of the events.
        filters: the payload filter of each endpoint that has one.
        quiet_seconds: the quiet period of each endpoint that debounces.
    """

    by_tenant: dict[str, list[tuple[int, Subscription]]]
    by_partner: dict[str, list[tuple[int, Subscription]]]
    platform: list[tuple[int, Subscription]]
    orderings: dict[int, str] = field(default_factory=dict)
    partner_configured: dict[int, tuple[str | None, str]] = field(default_factory=dict)
    creations: dict[int, EndpointCreation] = field(default_factory=dict)
    filters: dict[int, PayloadFilter] = field(default_factory=dict)
    quiet_seconds: dict[int, int] = field(default_factory=dict)

    def build_multi_tenant_ids(self) -> set[int]:
        """Return the IDs of partner and platform endpoints, which receive the events of several tenants."""
        return {key for group in (self.platform, *self.by_partner.values()) for key, _ in group}

    def find_matching(self, event: EventAttributes) -> list[int]:
        """Return the sorted IDs of the endpoints that subscribe to the event."""
        in_scope = [
            *self.by_tenant.get(event.tenant_id or "", ()),
            *self.by_partner.get(event.partner_id or "", ()),
            *self.platform,
        ]
        return sorted(
            endpoint_id for endpoint_id, subscription in in_scope if is_subscribed(subscription, event)
        )

    def predates_endpoint(self, item: Item, endpoint_id: int) -> bool:
        """Return whether the event was committed before the endpoint was created."""
        creation = self.creations.get(endpoint_id)
        return creation is not None and creation.is_after(item)

    def find_partner_changed(self, events: Iterable[EventAttributes]) -> list[int]:
        """Return the IDs of endpoints whose tenant has left the partner that configured their URL."""
        if not self.partner_configured:
            return []
        partners = {event.tenant_id: event.partner_id for event in events}
        return [
            key
            for key, (tenant_id, chosen_by) in self.partner_configured.items()
            if partners[tenant_id] != chosen_by
        ]


def read_subscribers(
    tx: Tx,
    tenants: Collection[str],
    partners: Collection[str],
    *,
    identities: Collection[str] | None = None,
    outbox_alias: str = "",
    oldest: str | None = None,
) -> Subscribers:
    """Read the enabled endpoints of these tenants and partners, and of the platform.

    Args:
        identities: the events' identity IDs. An endpoint's list of identities can be long, so the query
            returns only the IDs that are also in this collection.
        outbox_alias: the database that the events come from.
        oldest: when the oldest event was recorded.
    """
    identity_ids = Fragment("e.identity_ids")
    if identities is not None:
        identity_ids = tx.dialect.filter_json_array("e.identity_ids", identities)
    tx.execute(
        _READ_ENDPOINTS,
        {
            "identities": identity_ids,
            "state": Fragment(tx.dialect.busy_row_sql("webhooks_app_endpointstate", "endpoint_id", "e.id")),
            "oldest": tx.dialect.adapt_datetime(oldest),  # The text may come from another type of database.
            "tenants": tenants,
            "partners": partners,
        },
    )
    # With ORDER BY, PostgreSQL could scan all endpoints by primary key.
    rows = sorted(map(_EndpointRow._make, tx.fetchall()), key=attrgetter("id"))
    result = _group_by_scope(rows)
    for row in rows:
        if row.snapshots is None:  # The endpoint is older than all of the events.
            continue
        created_at = tx.dialect.parse_datetime(row.created_at)
        snapshots = read_object(loads(row.snapshots))
        if created_at is not None and outbox_alias in snapshots:
            result.creations[row.id] = EndpointCreation(created_at, snapshots[outbox_alias])
    return result


def _group_by_scope(rows: Iterable[_EndpointRow]) -> Subscribers:
    result = Subscribers({}, {}, [])
    for row in rows:
        entry = (row.id, _get_subscription(row))
        if row.filter is not None and (payload_filter := _compile_filter(row.filter, row.formats)):
            result.filters[row.id] = payload_filter
        if row.debounce is not None and (debounce := read_debounce(loads(row.debounce))):
            result.quiet_seconds[row.id] = debounce["quiet_seconds"]
        if row.ordering != NONE:
            result.orderings[row.id] = row.ordering
        if row.chosen_by_partner is not None:
            result.partner_configured[row.id] = (row.tenant_id, row.chosen_by_partner)
        if row.tenant_id is not None:
            result.by_tenant.setdefault(row.tenant_id, []).append(entry)
        elif row.partner_id is not None:
            result.by_partner.setdefault(row.partner_id, []).append(entry)
        else:
            result.platform.append(entry)
    return result


@lru_cache(maxsize=512)
def _compile_filter(stored: str, formats: str | None) -> PayloadFilter | None:
    return load_filter(loads(stored), loads(formats or "null"))


def _get_subscription(row: _EndpointRow) -> Subscription:
    size = len(row.events) + len(row.identity_ids or "") + len(row.channels or "")
    values = _get_subscription_values(row)
    return _compile_cached(values) if size <= MAX_CACHED_FILTER_LENGTH else _compile_subscription(values)


@lru_cache(maxsize=8192)
def _compile_cached(row: tuple[Any, ...]) -> Subscription:
    return _compile_subscription(row)


def _compile_subscription(row: tuple[Any, ...]) -> Subscription:
    endpoint_id, tenant_id, partner_id, environment, events, identity_ids, chosen_by_partner, channels = row
    channel_names = None if channels is None else read_optional_strings(loads(channels))
    identities = None if identity_ids is None else read_optional_strings(loads(identity_ids))
    return Subscription(
        scope="tenant" if tenant_id is not None else "partner" if partner_id is not None else "platform",
        tenant_id=tenant_id,
        partner_id=partner_id,
        environment=environment,
        events=tuple(read_strings(loads(events))),
        identity_ids=None if identities is None else tuple(identities),
        endpoint_id=str(endpoint_id),
        chosen_by_partner=chosen_by_partner,
        channels=None if channel_names is None else frozenset(channel_names),
    )


MAX_DELIVERIES = 5_000


@dataclass(slots=True)
class PlannedEvent:
    """An event and the endpoints that get a delivery of it in this batch.

    If `finished` is False, the next batch continues with the endpoint IDs that are greater than `cursor`.
    """

    item: Item
    endpoint_ids: tuple[int, ...]
    finished: bool
    cursor: int


@dataclass(slots=True)
class Plan:
    """The events of a batch. `truncated` means that some deliveries did not fit."""

    events: list[PlannedEvent] = field(default_factory=list)
    deliveries: int = 0
    truncated: bool = False


def interleave_tenants(items: Sequence[Item], tenants: Sequence[str | None]) -> list[Item]:
    """Interleave the items round-robin in the order of `tenants`. Each tenant's items keep their order."""
    if len(tenants) == 1:
        return list(items)
    ranks = {tenant: rank for rank, tenant in enumerate(tenants)}
    seen: Counter[str | None] = Counter()
    keyed = []
    for item in items:
        tenant = item.attributes.tenant_id
        keyed.append((seen[tenant], ranks[tenant], item))
        seen[tenant] += 1
    return [item for _, _, item in sorted(keyed, key=itemgetter(0, 1))]


def plan_batch(items: Iterable[Item], subscribers: Subscribers, size: int = MAX_DELIVERIES) -> Plan:
    """Add events in order until the batch has `size` deliveries. The last event is split if necessary."""
    plan, matches = Plan(), dict[EventAttributes, list[int]]()
    for item in items:
        if (matching := matches.get(item.attributes)) is None:
            matching = matches[item.attributes] = subscribers.find_matching(item.attributes)
        if item.entry and item.entry.cancelled_at:
            matching = []
        if item.after:
            matching = [endpoint_id for endpoint_id in matching if endpoint_id > item.after]
        if item.filtered_out:
            matching = [endpoint_id for endpoint_id in matching if endpoint_id not in item.filtered_out]
        if subscribers.creations:
            matching = [
                endpoint_id
                for endpoint_id in matching
                if not subscribers.predates_endpoint(item, endpoint_id)
            ]
        included = tuple(matching[: size - plan.deliveries])
        plan.truncated = len(included) < len(matching)
        if included or not plan.truncated:
            plan.events.append(
                PlannedEvent(item, included, not plan.truncated, included[-1] if included else item.after)
            )
            plan.deliveries += len(included)
        if plan.truncated:
            break
    return plan
