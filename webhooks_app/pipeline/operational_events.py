"""Events the sender itself makes, written straight into the index with their body, and the audit of its acts.

Both belong to the transaction of the change they tell of.
"""

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import datetime
from json import dumps, loads
from typing import Any

from ..conf import current
from ..core import envelope, stored
from ..core.formats import MCP
from ..core.formats.mcp import CURSOR, NO_GAP
from ..core.ids import system_event_id
from ..core.matching import GIVEN_UP, OPERATIONAL
from ..core.states import CANCELLED
from ..db.dialect import types_of
from ..db.transactions import Tx, reading
from ..destinations.policy import resolve
from ..ids import new_id
from ..models import AuditEntry, Endpoint, Event
from . import requeue
from .backoff import Backoff, look_up_partners
from .dead_letters import write_dead_letters
from .work import Ended, HealthChange


def own_body(
    event_id: str, type: str, data: Mapping[str, Any], *, tenant_id: str | None, at: datetime
) -> bytes:
    """Return the envelope of an event that has no owner, and so no number."""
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


# What people are told by an event; all else is in the audit alone.
_EVENT_OF = {
    "webhook.disabled": "webhook.disabled",
    "webhook.recovered": "webhook.recovered",
    "webhook.warned": "webhook.warning",
}
# More deliveries that end at an endpoint in one transaction, for the same reason, share an event.
TOLD_ALONE = 10
# The `fan_out_cursor` of an event whose partner could not be looked up. See `resolve_partners`.
PARTNER_UNKNOWN = -1
_partner_lookups = Backoff[str]("the fan-out of operational events")

_SUBJECTS = """SELECT id, public_id, tenant_id, partner_id, environment, formats, policy, policy_overrides
FROM webhooks_app_endpoint WHERE {}"""
_TYPES = types_of(
    Event,
    """public_id, type, tenant_id, partner_id, environment, occurred_at, recorded_at, body, about_endpoint_id,
    fan_out_cursor""",
)
_AUDIT_TYPES = types_of(
    AuditEntry,
    """public_id, action, actor_kind, actor_id, target_type, target_id, tenant_id, partner_id, request_id,
    details, created_at""",
)


@dataclass(frozen=True, slots=True)
class _Subject:
    """The endpoint that an event or entry is about; `partner_id` is its own or its tenant's.

    `notify_tenant`, of its policy, lets the tenant's other endpoints have the events about it.
    `hears_of_gaps`: it is the subscription of an MCP client, which is told of what it will not get.
    """

    key: int
    public_id: str
    tenant_id: str | None
    own_partner_id: str | None
    environment: str
    partner_id: str | None
    notify_tenant: bool
    hears_of_gaps: bool
    is_partner_known: bool = True


def write_changes(tx: Tx, changes: Sequence[HealthChange], now: datetime) -> None:
    """Write the audit entries and the events of changes of health.

    An event's id follows from what caused it, so a repeated record cannot write it twice.
    """
    if not changes:
        return
    subjects = _subjects(tx, {change.endpoint_id for change in changes})
    events = [(_EVENT_OF[change.kind], change) for change in changes if change.kind in _EVENT_OF]
    ids = _insert_events(tx, events, subjects, now=now)
    for change in changes:
        details = {"reason": change.reason, **_plain(change.data)}
        if change.kind in _EVENT_OF:
            details["event_id"] = ids[change.kind, change.endpoint_id, change.reason]
        _audit(tx, change.kind, subjects[change.endpoint_id], details, now=now)


def write_audit(tx: Tx, change: Sequence[HealthChange], now: datetime) -> None:
    """Write the audit entries of changes that no attempt caused."""
    subjects = _subjects(tx, {each.endpoint_id for each in change})
    for each in change:
        _audit(tx, each.kind, subjects[each.endpoint_id], {"reason": each.reason}, now=now)


def write_given_up(tx: Tx, ended: Sequence[Ended], now: datetime) -> set[int]:
    """Write `webhook.attempt_exhausted` about deliveries that ended without arriving, unless by hand.

    Returns the keys of the webhooks that have something due because of it: dead letters, or a gap.

    Never about an operational event: two dead receivers of those would tell each other for ever. Many that
    end together at an endpoint are told of in one: disabling it may end a million.
    """
    if not ended:
        return set()
    condition, values = tx.dialect.among("id", sorted({each.event_id for each in ended}))
    tx.execute(f"SELECT id, public_id, type FROM webhooks_app_event WHERE {condition}", values)
    names = {key: (public_id, type) for key, public_id, type in tx.rows() if type not in OPERATIONAL}
    groups: dict[tuple[int, str, str], list[Ended]] = {}
    for each in ended:
        if each.event_id in names and each.state != CANCELLED:
            groups.setdefault((each.endpoint_id, each.state, each.error), []).append(each)
    events = []
    for group in groups.values():
        told, count = (group, 1) if len(group) <= TOLD_ALONE else (group[:1], len(group))
        events += [(GIVEN_UP, _given_up(each, *names[each.event_id], count)) for each in told]
    if not events:
        return set()
    subjects = _subjects(tx, {key for key, _, _ in groups})
    _insert_events(tx, events, subjects, now=now)
    gaps = _write_gaps(tx, [change for _, change in events], subjects, now)
    return gaps | write_dead_letters(tx, [each for group in groups.values() for each in group], now)


def _write_gaps(
    tx: Tx, given_up: Sequence[HealthChange], subjects: Mapping[int, _Subject], now: datetime
) -> set[int]:
    """Queue one of the events about it at each MCP subscription, whose format makes a `gap` of it."""
    gaps = {
        each.endpoint_id: _id(GIVEN_UP, subjects[each.endpoint_id], each, now)
        for each in given_up
        if subjects[each.endpoint_id].hears_of_gaps and each.data["error"] not in NO_GAP
    }
    for key, event_id in sorted(gaps.items()):
        tx.execute("SELECT id FROM webhooks_app_event WHERE public_id = %s", [event_id])
        places = [requeue.Place(row[0], None, None, now, None) for row in tx.rows()]
        requeue.queue(tx, key, places, priority=requeue.RETRY, now=now)
    return set(gaps)


def _given_up(each: Ended, event_id: str, event_type: str, count: int) -> HealthChange:
    data = {
        "state": each.state,
        "event_id": event_id,
        "event_type": event_type,
        "attempts": each.attempts,
        "error": each.error,
        "count": count,
    }
    return HealthChange(GIVEN_UP, each.endpoint_id, each.state, data, cause=f"{event_id}:{each.attempts}")


def _subjects(tx: Tx, keys: Collection[int]) -> dict[int, _Subject]:
    condition, values = tx.dialect.among("id", sorted(keys))
    tx.execute(_SUBJECTS.format(condition), values)
    found = {
        key: _Subject(
            key,
            public_id,
            tenant,
            partner,
            environment,
            partner,
            resolve(*policy).notify_tenant,
            _has_cursor(formats),
        )
        for key, public_id, tenant, partner, environment, formats, *policy in tx.rows()
    }
    tenants = {each.tenant_id for each in found.values() if each.tenant_id is not None}
    partners = look_up_partners(tx, tenants, _partner_lookups)
    return {
        key: replace(
            each, partner_id=partners.get(each.tenant_id), is_partner_known=each.tenant_id in partners
        )
        if each.tenant_id is not None
        else each
        for key, each in found.items()
    }


def resolve_partners(alias: str) -> None:
    """Release the operational events that were written while their partner could not be looked up.

    Such an event is held back from fan-out, so that the change it reports can be committed anyway.
    """
    events = Event.objects.using(alias).filter(fanned_out_at=None, fan_out_cursor=PARTNER_UNKNOWN)
    endpoints = Endpoint.objects.using(alias).filter(pk__in=events.values("about_endpoint_id"))
    tenants = {key: str(tenant_id) for key, tenant_id in endpoints.values_list("pk", "tenant_id")}
    with reading(alias) as tx:
        partners = look_up_partners(tx, set(tenants.values()), _partner_lookups)
    for key, tenant_id in tenants.items():
        if tenant_id in partners:
            events.filter(about_endpoint_id=key).update(partner_id=partners[tenant_id], fan_out_cursor=0)


def _has_cursor(formats: str | None) -> bool:
    present = stored.formats(loads(formats or "[]"))[:1]
    return any(each["format"] == MCP and each["source"].startswith(CURSOR) for each in present)


def _insert_events(
    tx: Tx, events: Sequence[tuple[str, HealthChange]], subjects: Mapping[int, _Subject], *, now: datetime
) -> dict[tuple[str, int, str], str]:
    """Insert the events; return their ids by kind of change, endpoint and reason."""
    rows: dict[str, tuple[Any, ...]] = {}
    ids: dict[tuple[str, int, str], str] = {}
    moment = tx.dialect.time(now)
    for type, change in events:
        subject = subjects[change.endpoint_id]
        event_id = _id(type, subject, change, now)
        told = subject.tenant_id if subject.notify_tenant else None
        body = _body(event_id, type, subject, change, at=now)
        who = (told, subject.partner_id, subject.environment)
        cursor = 0 if subject.is_partner_known else PARTNER_UNKNOWN
        rows[event_id] = (event_id, type, *who, moment, moment, body, subject.key, cursor)
        ids[change.kind, change.endpoint_id, change.reason] = event_id
    if rows:
        tail = "ON CONFLICT (public_id) DO NOTHING"
        tx.insert("webhooks_app_event", _TYPES, [rows[key] for key in sorted(rows)], tail=tail)
    return ids


def _id(type: str, subject: _Subject, change: HealthChange, now: datetime) -> str:
    seed = f"{type}:{subject.public_id}:{change.cause}"
    if type == "webhook.warning":
        seed += f":{change.reason}"
    return system_event_id(at=change.at or now, seed=seed)


def _body(event_id: str, type: str, subject: _Subject, change: HealthChange, *, at: datetime) -> bytes:
    reason = {} if type == GIVEN_UP else {"reason": change.reason}
    data = {"webhook_id": subject.public_id, **reason, **_plain(change.data)}
    return own_body(event_id, type, data, tenant_id=subject.tenant_id, at=at)


def _plain(data: Mapping[str, Any]) -> dict[str, Any]:
    return {
        name: envelope.timestamp(value) if isinstance(value, datetime) else value
        for name, value in data.items()
    }


def _audit(tx: Tx, action: str, subject: _Subject, details: Mapping[str, Any], *, now: datetime) -> None:
    who = ("system", "deliveries", "webhook", subject.public_id, subject.tenant_id, subject.own_partner_id)
    entry = (new_id("aud"), action, *who, "", dumps(details), tx.dialect.time(now))
    tx.insert("webhooks_app_auditentry", _AUDIT_TYPES, [entry])
