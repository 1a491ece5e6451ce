"""Count the payloads that an erasure selects, and find the criteria that match nothing."""

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from datetime import datetime
from functools import cache, partial
from itertools import batched
from typing import Any, NamedTuple

from django.db import OperationalError
from django.db.models import Count, F, Q, QuerySet

from ... import conf
from ...core.erasures import Selection, describe_selection
from ...db.keyset import InArray
from ...db.transactions import StatementTimeout, Tx, statement_timeout
from ...models import Event, OutboxEntry
from ..deliveries.eligible import has_payload
from .erase_criteria import (
    Criteria,
    is_indexed,
    list_event_keys,
    list_public_ids,
    list_selectors,
    match_entries,
    match_events,
)
from .erase_inbound import filter_inbound_events
from .erase_outbox import OutboxUnreachable, run_on_outbox
from .erase_owners import is_shared_name, list_apps_with_model, resolve_owners

COUNT_TIMEOUT_SECONDS = 10.0
_KEYS_PER_COUNT = 1_000


class _Group(NamedTuple):
    """Matching events with the same values. The owner and the ID are read only if they are criteria."""

    event_count: int
    payload_count: int
    tenant_id: str | None
    owner_kind: str = ""
    owner_id: str = ""
    owner_app: str | None = None
    named_id: str = ""


@dataclass(frozen=True, slots=True)
class ErasureCount:
    """What an erasure would remove. `unmatched` has the owners and event IDs that match no event."""

    payloads: int
    unmatched: Sequence[str]
    selection: Selection


def count_matches(criteria: Criteria) -> ErasureCount:
    """Count what meets the criteria, however long that takes."""
    return _summarize(criteria, _count_stored(criteria, Q()) + _count_waiting(criteria, Q()))


def try_to_count(criteria: Criteria, before: datetime | None = None) -> ErasureCount | None:
    """Count the matches that were recorded up to `before`. Return None if that takes too long."""
    recorded = Q() if before is None else Q(recorded_at__lte=before)
    try:
        with statement_timeout(conf.current().DATABASE, COUNT_TIMEOUT_SECONDS):
            stored = _count_stored(criteria, recorded)
        # The transaction must not stay open while another outbox database fails to respond.
        return _summarize(criteria, stored + _count_waiting(criteria, recorded))
    except StatementTimeout, OperationalError:
        return None


def describe_count(criteria: Criteria, count: ErasureCount | None) -> str:
    """State an erasure's scope, and what its count has found."""
    selection: Selection = count.selection if count else {"criteria": list_selectors(criteria)}
    unmatched = count.unmatched if count else ()
    return describe_selection(selection, criteria.get("tenant_id"), criteria.get("environment"), unmatched)


def _count_stored(criteria: Criteria, recorded: Q) -> list[_Group]:
    """Count the matching events and inbound events in the delivery database."""
    events = Event.objects.filter(match_events(criteria), recorded)
    # The entry of a partly fanned-out event is still counted in its outbox.
    events = events.exclude(fanned_out_at=None, outbox_id__isnull=False)
    count = partial(_count_groups, criteria, id_column="public_id", with_payload=has_payload())
    if is_indexed(criteria):
        chunks = batched(list_event_keys(criteria), _KEYS_PER_COUNT, strict=False)
        return [group for keys in chunks for group in count(events.filter(InArray(F("pk"), keys)))]
    groups = count(events)
    if inbound_count := filter_inbound_events(criteria).count():
        groups.append(_Group(inbound_count, inbound_count, criteria["tenant_id"]))
    return groups


def _count_waiting(criteria: Criteria, recorded: Q) -> list[_Group]:
    """Count the matching entries that are waiting for fan-out in all reachable outboxes."""

    def count(tx: Tx) -> list[_Group]:
        entries = OutboxEntry.objects.using(tx.alias).filter(
            match_entries(criteria), recorded, dispatched_at=None
        )
        # Pending and quarantined entries have separate indexes.
        parts = [entries.filter(set_aside_at__isnull=is_null) for is_null in (True, False)]
        return [group for part in parts for group in _count_groups(criteria, part, id_column="event_id")]

    groups: list[_Group] = []
    for outbox_alias in conf.current().OUTBOX_DATABASES:
        with suppress(OutboxUnreachable):
            groups += run_on_outbox(outbox_alias, count)
    return groups


def _count_groups(
    criteria: Criteria, rows: QuerySet[Any], *, id_column: str, with_payload: Q | None = None
) -> list[_Group]:
    owner_columns = ["owner_kind", "owner_id", "owner_app"] if "owners" in criteria else []
    id_columns = {"named_id": F(id_column)} if "event_ids" in criteria else {}
    groups = rows.order_by().values("tenant_id", *owner_columns, **id_columns)
    counts = groups.annotate(event_count=Count("*"), payload_count=Count("pk", filter=with_payload))
    return [_Group(**values) for values in counts]


def _summarize(criteria: Criteria, groups: Sequence[_Group]) -> ErasureCount:
    apps_by_owner: dict[tuple[str, str], set[str | None]] = {}
    for group in groups:
        apps_by_owner.setdefault((group.owner_kind, group.owner_id), set()).add(group.owner_app)
    named_owners = resolve_owners(criteria.get("named_owners", ()))
    unmatched = [
        "/".join(named)
        for named, owners in named_owners.items()
        if not any(apps_by_owner.get((kind, key), set()).difference(spared) for kind, key, spared in owners)
    ]
    found_ids = {group.named_id for group in groups}
    unmatched += [
        event_id
        for event_id in dict.fromkeys(criteria.get("event_ids", ()))
        if found_ids.isdisjoint(list_public_ids({**criteria, "event_ids": [event_id]}))
    ]
    list_apps = cache(list_apps_with_model)
    is_shared = cache(is_shared_name)

    def is_ambiguous(group: _Group) -> bool:
        """Either the event or the caller has left the app open."""
        owner = (group.owner_kind, group.owner_id)
        apps = list_apps(group.owner_kind)
        is_open = group.owner_app not in apps or (owner in named_owners and len(apps_by_owner[owner]) > 1)
        return is_shared(group.owner_kind) and is_open

    selection = Selection(
        criteria=list_selectors(criteria),
        events=sum(group.event_count for group in groups),
        tenants=len({group.tenant_id for group in groups} - {None}),
        unmatched=len(unmatched),
        ambiguous=sum(group.payload_count for group in groups if is_ambiguous(group)),
    )
    payloads = sum(group.payload_count for group in groups)
    return ErasureCount(payloads, unmatched, selection)
