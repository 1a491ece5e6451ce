"""Find the endpoints whose events are stuck in an outbox, and therefore have no deliveries yet."""

from collections.abc import Sequence
from datetime import datetime
from typing import Final

from django.db import Error
from django.db.models import Min, QuerySet

from ...conf import current
from ...core.matching.channels import split_channels
from ...core.matching.subscriptions import EventAttributes, is_subscribed
from ...core.monitoring.progress import STALL_PERIOD
from ...db.callbacks import savepoint_if_atomic
from ...db.tenancy import load_partner_id, tolerate_tenancy_errors
from ...models import Endpoint, OutboxEntry
from ...pipeline.events.subscriptions import build_subscription
from ...pipeline.fan_out.entries import MAX_FAILURES, inspect_outbox

# The number of entries that are read for each tenant, and for all partner and platform endpoints together.
MAX_READ_ENTRIES: Final = 200
_COLUMNS: Final = ("type", "tenant_id", "identity_id", "channels", "environment", "recorded_at")


def find_stuck_events(endpoints: Sequence[Endpoint], now: datetime) -> dict[int, datetime]:
    """Return when the oldest stuck event of each endpoint was recorded, by endpoint ID.

    An event is stuck if no worker has processed it for STALL_PERIOD. Payload filters are not applied.
    Quarantined events can stay for days, so they do not count for a failing endpoint, whose cause they would
    hide. An event whose ID belongs to another event never counts, because it will not be sent.
    """
    found: dict[int, datetime] = {}
    for outbox in current().OUTBOX_DATABASES if endpoints else ():
        _keep_oldest(found, _try_search(outbox, endpoints, now - STALL_PERIOD))
    return found


def find_delayed_tenants(outbox: str, cutoff: datetime) -> dict[str, datetime]:
    """Return when each tenant's oldest waiting event was recorded, if that was before `cutoff`.

    This reads all pending entries. Events without a tenant have an empty key.
    """
    pending = OutboxEntry.objects.using(outbox).filter(dispatched_at=None, set_aside_at=None)
    groups = pending.filter(recorded_at__lte=cutoff).order_by().values_list("tenant_id")
    return {tenant_id or "": oldest_at for tenant_id, oldest_at in groups.annotate(Min("recorded_at"))}


def _try_search(outbox: str, endpoints: Sequence[Endpoint], cutoff: datetime) -> dict[int, datetime]:
    if outbox == current().DATABASE:
        return _search(outbox, endpoints, cutoff)
    try:
        with savepoint_if_atomic(outbox):
            return _search(outbox, endpoints, cutoff)
    except Error:  # An unavailable outbox must not hide the accounts. The doctor and the alerts report it.
        return {}


def _search(outbox: str, endpoints: Sequence[Endpoint], cutoff: datetime) -> dict[int, datetime]:
    oldest_at, has_quarantined = inspect_outbox(outbox)
    rows = OutboxEntry.objects.using(outbox).only(*_COLUMNS)
    found: dict[int, datetime] = {}
    if oldest_at is not None and oldest_at <= cutoff:
        pending = rows.filter(dispatched_at=None, set_aside_at=None).order_by("tenant_id", "pk")
        found |= _match_entries(pending, endpoints, cutoff)
    if has_quarantined:
        quarantined = rows.filter(set_aside_at__isnull=False, failures__gte=MAX_FAILURES).order_by("pk")
        working = [endpoint for endpoint in endpoints if not endpoint.state.is_failing]
        _keep_oldest(found, _match_entries(quarantined, working, cutoff))
    return found


def _keep_oldest(found: dict[int, datetime], others: dict[int, datetime]) -> None:
    for endpoint_id, recorded_at in others.items():
        found[endpoint_id] = min(recorded_at, found.get(endpoint_id, recorded_at))


def _match_entries(
    rows: QuerySet[OutboxEntry], endpoints: Sequence[Endpoint], cutoff: datetime
) -> dict[int, datetime]:
    """Return when the first of these entries that each endpoint subscribes to was recorded."""
    entries = {
        tenant_id: _read_entries(rows, tenant_id) for tenant_id in {row.tenant_id for row in endpoints}
    }
    partners = _PartnerLookup()
    found = {}
    for endpoint in endpoints:
        subscription = build_subscription(endpoint)
        needs_partner = endpoint.partner_id is not None
        for entry in entries[endpoint.tenant_id]:
            attributes = EventAttributes(
                type=entry.type,
                tenant_id=entry.tenant_id,
                partner_id=partners[entry.tenant_id] if needs_partner else endpoint.chosen_by_partner,
                identity_id=entry.identity_id,
                channels=split_channels(entry.channels),
                environment=entry.environment,
            )
            if endpoint.created_at <= entry.recorded_at <= cutoff and is_subscribed(subscription, attributes):
                found[endpoint.pk] = entry.recorded_at
                break
    return found


def _read_entries(rows: QuerySet[OutboxEntry], tenant_id: str | None) -> list[OutboxEntry]:
    """Return the first entries, in index order, of one tenant or (for None) of all tenants."""
    if tenant_id is not None:
        rows = rows.filter(tenant_id=tenant_id)
    return list(rows[:MAX_READ_ENTRIES])


class _PartnerLookup(dict[str | None, str | None]):
    """The partner of each tenant, or None if it has none or the TENANCY class fails."""

    def __init__(self) -> None:
        super().__init__({None: None})

    def __missing__(self, tenant_id: str) -> str | None:
        self[tenant_id] = None
        with tolerate_tenancy_errors("Could not look up the partner of tenant %r.", tenant_id):
            self[tenant_id] = load_partner_id(tenant_id)
        return self[tenant_id]
