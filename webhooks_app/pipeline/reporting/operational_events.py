"""Write operational events, such as `webhook.disabled`, and the pipeline's audit entries.

The events and the audit entries are written in the transaction of the change that they report. Operational
events bypass the outbox and store their body in the Event row.

A gap notice tells a receiver that it has missed an event. Only some formats, such as MCP, send gap notices.
"""

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import datetime
from json import dumps, loads
from typing import Any, NamedTuple

from django.db.models import QuerySet

from ...conf import current
from ...core.events import envelope
from ...core.formats.traits import get_traits
from ...core.ids import system_event_id
from ...core.json import stored_json
from ...core.matching.subscriptions import ATTEMPT_EXHAUSTED, OPERATIONAL_TYPES
from ...core.states import CANCELLED
from ...db.dialect import get_column_types
from ...db.transactions import Tx, open_cursor
from ...destinations.policy import resolve_policy
from ...models import AuditEntry, Endpoint, Event
from ...models.delivery import RETRY
from ...runtime.ids import new_id
from ..deliveries import requeue
from ..deliveries.dead_letters import write_dead_letters
from ..scheduling.backoff import look_up_partners
from ..scheduling.scheduler_state import get_scheduler_state
from ..work import FailedDelivery, HealthChange


def build_operational_body(
    event_id: str, type: str, data: Mapping[str, Any], *, tenant_id: str | None, at: datetime
) -> bytes:
    """Return the envelope of an operational event, which has no sequence number."""
    settings = current()
    parts = envelope.build_parts(
        id=event_id,
        type=type,
        api_version=settings.API_VERSION,
        occurred_at=at,
        tenant_id=tenant_id,
        identity_id=None,
        data=data,
        max_bytes=settings.MAX_BODY_BYTES,
    )
    return b"null".join(parts)


# The event type for each kind of change. Other kinds appear only in the audit log.
_EVENT_TYPES = {
    "webhook.disabled": "webhook.disabled",
    "webhook.recovered": "webhook.recovered",
    "webhook.warned": "webhook.warning",
}
# If more than this many deliveries to one endpoint fail for the same reason in one transaction, a single
# event reports all of them.
MAX_INDIVIDUAL_REPORTS = 10
# The `fan_out_cursor` of an event whose partner could not be looked up. See `resolve_partners`.
PARTNER_UNKNOWN = -1

_READ_ENDPOINTS = """
    SELECT
        id,
        public_id,
        tenant_id,
        partner_id,
        environment,
        formats,
        policy,
        policy_overrides
    FROM webhooks_app_endpoint
    WHERE id IN %(ids)s
"""


class _EndpointRow(NamedTuple):
    """A row of `_READ_ENDPOINTS`."""

    id: int
    public_id: str
    tenant_id: str | None
    partner_id: str | None
    environment: str
    formats: str | None
    policy: str
    policy_overrides: str


class _EventRow(NamedTuple):
    """The columns that are inserted for an operational event."""

    public_id: str
    type: str
    tenant_id: str | None
    partner_id: str | None
    environment: str
    occurred_at: datetime
    recorded_at: datetime
    body: bytes
    about_endpoint_id: int
    fan_out_cursor: int


class _AuditRow(NamedTuple):
    """The columns that are inserted for an audit entry."""

    public_id: str
    action: str
    actor_kind: str
    actor_id: str
    target_type: str
    target_id: str
    tenant_id: str | None
    partner_id: str | None
    request_id: str
    details: str
    created_at: datetime


_TYPES = get_column_types(Event, ", ".join(_EventRow._fields))
_AUDIT_TYPES = get_column_types(AuditEntry, ", ".join(_AuditRow._fields))


@dataclass(frozen=True, slots=True)
class _ReportedEndpoint:
    """The endpoint that an event or audit entry is about.

    Attributes:
        key: the endpoint's primary key.
        own_partner_id: the partner that owns the endpoint, if it is a partner endpoint.
        partner_id: the partner of the endpoint or of its tenant.
        notify_tenant: the policy lets the tenant's other endpoints receive events about this endpoint.
        formats: the endpoint's format history as JSON, with the current format first.
    """

    key: int
    public_id: str
    tenant_id: str | None
    own_partner_id: str | None
    environment: str
    partner_id: str | None
    notify_tenant: bool
    formats: str | None
    is_partner_known: bool = True


def write_changes(tx: Tx, changes: Sequence[HealthChange], now: datetime) -> None:
    """Write the audit entries and operational events for health changes.

    An event's ID is derived from its cause, so a retried transaction cannot create a duplicate.
    """
    if not changes:
        return
    endpoints = _read_reported_endpoints(tx, {change.endpoint_id for change in changes})
    events = [(_EVENT_TYPES[change.kind], change) for change in changes if change.kind in _EVENT_TYPES]
    ids = _insert_events(tx, events, endpoints, now=now)
    for change in changes:
        details = {"reason": change.reason, **_format_datetimes(change.data)}
        if change.kind in _EVENT_TYPES:
            details["event_id"] = ids[change.kind, change.endpoint_id, change.reason]
        _write_audit_entry(tx, change.kind, endpoints[change.endpoint_id], details, now=now)


def write_audit(tx: Tx, changes: Sequence[HealthChange], now: datetime) -> None:
    """Write the audit entries of changes that no attempt caused."""
    endpoints = _read_reported_endpoints(tx, {each.endpoint_id for each in changes})
    for each in changes:
        _write_audit_entry(tx, each.kind, endpoints[each.endpoint_id], {"reason": each.reason}, now=now)


def write_failure_events(tx: Tx, failed: Sequence[FailedDelivery], now: datetime) -> set[int]:
    """Write `webhook.attempt_exhausted` events for failed deliveries that were not canceled.

    A failed delivery of an operational event is not reported. Otherwise, two failing endpoints would be sent
    events about each other's failures forever. If many deliveries to one endpoint fail together, one event
    reports all of them, because disabling an endpoint can fail millions of deliveries.

    Return the IDs of endpoints that now have dead letters or gap notices due.
    """
    if not failed:
        return set()
    event_ids = {delivery.event_id for delivery in failed}
    tx.execute(
        "SELECT id, public_id, type FROM webhooks_app_event WHERE id IN %(ids)s ORDER BY id",
        {"ids": event_ids},
    )
    event_ids_and_types = {
        key: (public_id, type) for key, public_id, type in tx.fetchall() if type not in OPERATIONAL_TYPES
    }
    groups: dict[tuple[int, str, str], list[FailedDelivery]] = {}
    for each in failed:
        if each.event_id in event_ids_and_types and each.state != CANCELLED:
            groups.setdefault((each.endpoint_id, each.state, each.error), []).append(each)
    events = []
    for group in groups.values():
        reported, count = (group, 1) if len(group) <= MAX_INDIVIDUAL_REPORTS else (group[:1], len(group))
        events += [
            (ATTEMPT_EXHAUSTED, _describe_failure(each, *event_ids_and_types[each.event_id], count))
            for each in reported
        ]
    if not events:
        return set()
    endpoints = _read_reported_endpoints(tx, {key for key, _, _ in groups})
    _insert_events(tx, events, endpoints, now=now)
    notified_endpoint_ids = _queue_gap_notices(tx, [change for _, change in events], endpoints, now)
    return notified_endpoint_ids | write_dead_letters(
        tx, [each for group in groups.values() for each in group], now
    )


def _queue_gap_notices(
    tx: Tx, failures: Sequence[HealthChange], endpoints: Mapping[int, _ReportedEndpoint], now: datetime
) -> set[int]:
    """Queue a gap notice at each failing endpoint whose format has them, and return the endpoints' IDs.

    The notice is a delivery of one of the endpoint's own `webhook.attempt_exhausted` events.
    """
    notice_event_ids = {
        each.endpoint_id: _derive_event_id(ATTEMPT_EXHAUSTED, endpoints[each.endpoint_id], each, now)
        for each in failures
        if _reports_gap(endpoints[each.endpoint_id], each.data["error"])
    }
    for endpoint_id, event_id in sorted(notice_event_ids.items()):
        tx.execute("SELECT id FROM webhooks_app_event WHERE public_id = %(id)s", {"id": event_id})
        items = [requeue.QueueItem(event_pk, None, None, now, None) for (event_pk,) in tx.fetchall()]
        requeue.queue(tx, endpoint_id, items, priority=RETRY, now=now)
    return set(notice_event_ids)


def _describe_failure(delivery: FailedDelivery, event_id: str, event_type: str, count: int) -> HealthChange:
    data = {
        "state": delivery.state,
        "event_id": event_id,
        "event_type": event_type,
        "attempts": delivery.attempts,
        "error": delivery.error,
        "count": count,
    }
    return HealthChange(
        ATTEMPT_EXHAUSTED, delivery.endpoint_id, delivery.state, data, cause=f"{event_id}:{delivery.attempts}"
    )


def _read_reported_endpoints(tx: Tx, keys: Collection[int]) -> dict[int, _ReportedEndpoint]:
    tx.execute(_READ_ENDPOINTS, {"ids": keys})
    endpoints = {
        row.id: _ReportedEndpoint(
            key=row.id,
            public_id=row.public_id,
            tenant_id=row.tenant_id,
            own_partner_id=row.partner_id,
            environment=row.environment,
            partner_id=row.partner_id,
            notify_tenant=resolve_policy(row.policy, row.policy_overrides).notify_tenant,
            formats=row.formats,
        )
        for row in map(_EndpointRow._make, tx.fetchall())
    }
    tenants = {endpoint.tenant_id for endpoint in endpoints.values() if endpoint.tenant_id is not None}
    partners = look_up_partners(tx, tenants, get_scheduler_state().backoffs.operational_events)
    return {
        key: replace(
            endpoint,
            partner_id=partners.get(endpoint.tenant_id),
            is_partner_known=endpoint.tenant_id in partners,
        )
        if endpoint.tenant_id is not None
        else endpoint
        for key, endpoint in endpoints.items()
    }


def filter_unresolved_events() -> QuerySet[Event]:
    """Return the operational events that wait for `resolve_partners()`."""
    return Event.objects.filter(fanned_out_at=None, fan_out_cursor=PARTNER_UNKNOWN)


def resolve_partners() -> None:
    """Add the partner to operational events that were written while the partner lookup was failing.

    Such an event is written without its partner, so that the change it reports can still be committed.
    Fan-out skips the event until this function has added the partner.
    """
    events = filter_unresolved_events()
    endpoints = Endpoint.objects.filter(pk__in=events.values("about_endpoint_id"))
    tenants = {
        endpoint_id: str(tenant_id) for endpoint_id, tenant_id in endpoints.values_list("pk", "tenant_id")
    }
    with open_cursor() as tx:
        partners = look_up_partners(
            tx, set(tenants.values()), get_scheduler_state().backoffs.operational_events
        )
    for endpoint_id, tenant_id in tenants.items():
        if tenant_id in partners:
            events.filter(about_endpoint_id=endpoint_id).update(
                partner_id=partners[tenant_id], fan_out_cursor=0
            )


def _reports_gap(endpoint: _ReportedEndpoint, error: str) -> bool:
    latest = stored_json.read_formats(loads(endpoint.formats or "[]"))[:1]
    return any(get_traits(each["format"]).reports_gap(each["source"], error) for each in latest)


def _insert_events(
    tx: Tx,
    events: Sequence[tuple[str, HealthChange]],
    endpoints: Mapping[int, _ReportedEndpoint],
    *,
    now: datetime,
) -> dict[tuple[str, int, str], str]:
    """Insert the events, and return their IDs by kind of change, endpoint and reason."""
    rows: dict[str, _EventRow] = {}
    ids: dict[tuple[str, int, str], str] = {}
    for type, change in events:
        endpoint = endpoints[change.endpoint_id]
        event_id = _derive_event_id(type, endpoint, change, now)
        tenant_id = endpoint.tenant_id if endpoint.notify_tenant else None
        body = _build_body(event_id, type, endpoint, change, at=now)
        cursor = 0 if endpoint.is_partner_known else PARTNER_UNKNOWN
        rows[event_id] = _EventRow(
            public_id=event_id,
            type=type,
            tenant_id=tenant_id,
            partner_id=endpoint.partner_id,
            environment=endpoint.environment,
            occurred_at=now,
            recorded_at=now,
            body=body,
            about_endpoint_id=endpoint.key,
            fan_out_cursor=cursor,
        )
        ids[change.kind, change.endpoint_id, change.reason] = event_id
    if rows:
        tail = "ON CONFLICT (public_id) DO NOTHING"
        tx.insert("webhooks_app_event", _TYPES, [rows[key] for key in sorted(rows)], suffix=tail)
    return ids


def _derive_event_id(type: str, endpoint: _ReportedEndpoint, change: HealthChange, now: datetime) -> str:
    seed = f"{type}:{endpoint.public_id}:{change.cause}"
    if type == "webhook.warning":
        seed += f":{change.reason}"
    return system_event_id(at=change.at or now, seed=seed)


def _build_body(
    event_id: str, type: str, endpoint: _ReportedEndpoint, change: HealthChange, *, at: datetime
) -> bytes:
    reason = {} if type == ATTEMPT_EXHAUSTED else {"reason": change.reason}
    data = {"webhook_id": endpoint.public_id, **reason, **_format_datetimes(change.data)}
    return build_operational_body(event_id, type, data, tenant_id=endpoint.tenant_id, at=at)


def _format_datetimes(data: Mapping[str, Any]) -> dict[str, Any]:
    return {
        name: envelope.format_timestamp(value) if isinstance(value, datetime) else value
        for name, value in data.items()
    }


def _write_audit_entry(
    tx: Tx, action: str, endpoint: _ReportedEndpoint, details: Mapping[str, Any], *, now: datetime
) -> None:
    entry = _AuditRow(
        public_id=new_id("aud"),
        action=action,
        actor_kind="system",
        actor_id="deliveries",
        target_type="webhook",
        target_id=endpoint.public_id,
        tenant_id=endpoint.tenant_id,
        partner_id=endpoint.own_partner_id,
        request_id="",
        details=dumps(details),
        created_at=now,
    )
    tx.insert("webhooks_app_auditentry", _AUDIT_TYPES, [entry])
