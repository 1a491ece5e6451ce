"""Find events that may still be in an outbox. Such an event is returned as an unsaved `Event`."""

from collections.abc import Collection, Mapping, Sequence
from itertools import chain
from operator import attrgetter
from typing import Final

from django.db.models import F, Q, QuerySet

from ... import conf
from ...core.ids import EVENT_ID, parse_id
from ...core.text.search import list_id_spellings, split_words, unwrap_ids
from ...db.outbox import is_outbox_searchable, skip_if_unavailable
from ...db.tenancy import load_partner_id, load_partner_ids, tolerate_tenancy_errors
from ...db.transactions import open_cursor
from ...exceptions import NotFound
from ...models import Event, OutboxEntry
from ...pipeline.emitting.broadcasts import BROADCAST_TYPE
from ..access.actor import VIEW_EVENT, Actor, find_missing_permissions
from ..access.visible import (
    get_event,
    get_forbidden_types,
    get_visible_owners,
    require_event_type_permissions,
)
from .filtering import PayloadsUnavailable
from .search import MAX_INDEX_MATCHES, match_words, rank_match, search_events

# An outbox has no search index. A search reads this many pending entries, and as many quarantined ones.
MAX_SEARCHED_ENTRIES: Final = 1_000
MAX_FOUND_ENTRIES: Final = 100
# The columns that OutboxEntry and Event have in common, apart from the body.
_SHARED_COLUMNS: Final = (
    *("type", "tenant_id", "identity_id", "owner_kind", "owner_id", "sequence", "subject"),
    *("environment", "occurred_at", "recorded_at", "expires_at", "channels"),
    *("deliver_at", "cancelled_at", "row_key"),
)


def find_event(actor: Actor, public_id: str) -> Event:
    """Return an event, even if it is still in the outbox.

    `emit()` stores an event in the outbox. The Event row exists only after fan-out, which is the step that
    creates the event's deliveries.

    Raises:
        NotFound: The event does not exist or is outside the caller's scope (`event_not_found`).
        PermissionDenied: The caller lacks the permission that the event type requires.
        PayloadsUnavailable: The event may be in an outbox database that is unavailable.
    """
    try:
        event = get_event(actor, public_id)
    except NotFound:
        outbox_event = _find_outbox_event(public_id)
        if outbox_event is None or not is_event_visible(actor, outbox_event):
            raise
        if not Event.objects.filter(public_id=public_id).exists():
            require_event_type_permissions(actor, [outbox_event.type])
            return outbox_event
        # The Event row exists, although the first lookup did not find it. Either fan-out has just created the
        # row, or the event is outside the caller's scope because its tenant has changed partners. A second
        # lookup distinguishes these cases.
        event = get_event(actor, public_id)
    require_event_type_permissions(actor, [event.type])
    return event


def _find_outbox_event(public_id: str) -> Event | None:
    """Return an unsaved Event built from its outbox entry, or None if there is no entry."""
    if not EVENT_ID.fullmatch(public_id):
        return None
    unread_aliases = set(conf.current().OUTBOX_DATABASES)
    for alias in conf.current().OUTBOX_DATABASES:
        entry = None
        with skip_if_unavailable(alias):
            entry = OutboxEntry.objects.using(alias).filter(event_id=public_id).defer("body").first()
            unread_aliases.remove(alias)
        if entry is not None and entry.type != BROADCAST_TYPE:
            tenant_id = entry.tenant_id
            partner_id = None if tenant_id is None else load_partner_id(tenant_id)
            return _build_event(alias, entry, partner_id)
    if unread_aliases:
        raise PayloadsUnavailable("a database that may have this event is temporarily unavailable")
    return None


def _build_event(outbox_alias: str, entry: OutboxEntry, partner_id: str | None) -> Event:
    values = {name: getattr(entry, name) for name in _SHARED_COLUMNS}
    return Event(public_id=entry.event_id, partner_id=partner_id, outbox_alias=outbox_alias, **values)


def is_event_visible(actor: Actor, event: Event) -> bool:
    """Apply the rules of `visible_events()` to an event that may be unsaved. Unknown scopes are denied."""
    if actor.environment not in (None, event.environment):
        return False
    if actor.scope == "platform":
        return True
    owner_id = {"tenant": event.tenant_id, "partner": event.partner_id}.get(actor.scope)
    return owner_id is not None and owner_id == actor.scope_id


def list_outboxes(events: Collection[Event]) -> set[str]:
    """Return the aliases of the configured outboxes that have these events' entries."""
    return set(conf.current().OUTBOX_DATABASES).intersection(event.outbox_alias for event in events)


def find_quarantined_ids(events: Collection[Event]) -> set[str]:
    """Return the IDs of the events whose outbox entries are quarantined."""
    quarantined_ids: set[str] = set()
    for alias in filter(is_outbox_searchable, list_outboxes(events)):
        ids = [event.public_id for event in events if event.outbox_alias == alias]
        entries = OutboxEntry.objects.using(alias).filter(event_id__in=ids, set_aside_at__isnull=False)
        with skip_if_unavailable(alias):
            quarantined_ids.update(entries.values_list("event_id", flat=True))
    return quarantined_ids


def search_outboxes(
    actor: Actor, text: str, tenants: Mapping[str, Sequence[str]] | None = None
) -> tuple[list[Event], bool]:
    """Return the readable events that match a search and have no Event row, newest first.

    Only the closest matches by `rank_match()` are returned, and none if a stored event is closer. The second
    item is whether some entries were not searched. See `search_events()` for the arguments.
    """
    words = split_words(unwrap_ids(text))
    if not words or find_missing_permissions(actor, [VIEW_EVENT]):
        return [], False
    event_ids = list(filter(EVENT_ID.fullmatch, list_id_spellings(words[0]))) if len(words) == 1 else []
    condition = match_words(words, tenants) | Q(event_id__in=event_ids)
    condition &= ~Q(type__in=[BROADCAST_TYPE, *get_forbidden_types(actor)])
    own_tenant_ids = get_visible_owners(actor).get("tenant_id")
    own_scope = Q() if own_tenant_ids is None else Q(tenant_id__in=own_tenant_ids)
    # If a word names a tenant, another tenant's backlog must not use up the limit.
    scopes = [own_scope, Q(tenant_id__in=set(chain(*tenants.values())))] if tenants else [own_scope]
    found: list[Event] = []
    is_truncated = False
    for alias in filter(is_outbox_searchable, conf.current().OUTBOX_DATABASES):
        entries = OutboxEntry.objects.using(alias)
        with skip_if_unavailable(alias):
            scans = _scan_waiting(entries, scopes)
            is_truncated = is_truncated or any(len(keys) == MAX_SEARCHED_ENTRIES for keys in scans)
            searched = entries.filter(Q(pk__in=set(chain(*scans))) | Q(event_id__in=event_ids))
            rows = searched.alias(public_id=F("event_id")).filter(own_scope, condition).defer("body")
            found += [_build_event(alias, entry, None) for entry in rows.order_by("-pk")]
    found.sort(key=attrgetter("occurred_at"), reverse=True)
    found.sort(key=lambda event: rank_match(event, text))
    events = [event for event in _load_unstored(found[:MAX_FOUND_ENTRIES]) if is_event_visible(actor, event)]
    # A generated ID is looked up in an index, so the limit cannot hide its event.
    is_complete = any(parse_id("evt", event_id) is not None for event_id in event_ids)
    return _keep_closest(actor, events, text, tenants), is_truncated and not is_complete


def _scan_waiting(entries: QuerySet[OutboxEntry], scopes: Sequence[Q]) -> list[list[int]]:
    """Return the keys of each scope's pending entries and of quarantined ones, in the order of an index."""
    pending = entries.filter(dispatched_at=None, set_aside_at=None).order_by("-tenant_id", "-pk")
    # This index lacks the tenant, so a scan for one tenant's entries would have no limit.
    quarantined = entries.filter(set_aside_at__isnull=False).order_by("-pk")
    scans = [*map(pending.filter, scopes), quarantined]
    return [list(rows.values_list("pk", flat=True)[:MAX_SEARCHED_ENTRIES]) for rows in scans]


def _load_unstored(events: Sequence[Event]) -> list[Event]:
    """Return those of the unsaved events that have no Event row, and set their partners."""
    stored = Event.objects.filter(public_id__in=[event.public_id for event in events])
    stored_ids = set(stored.values_list("public_id", flat=True))
    unstored = [event for event in events if event.public_id not in stored_ids]
    partners: dict[str, str] = {}
    # The failure of this lookup can be the reason why the events wait.
    with (
        tolerate_tenancy_errors("Could not look up the partners of events."),
        open_cursor() as tx,
    ):
        partners = load_partner_ids(tx, {event.tenant_id for event in unstored if event.tenant_id})
    for event in unstored:
        event.partner_id = partners.get(event.tenant_id or "")
    return unstored


def _keep_closest(
    actor: Actor, events: Sequence[Event], text: str, tenants: Mapping[str, Sequence[str]] | None
) -> list[Event]:
    """Return the events that match as closely as any other, including the stored ones that are indexed."""
    best_rank = min((rank_match(event, text) for event in events), default=0)
    if best_rank:
        matches = search_events(actor, unwrap_ids(text), tenants)
        ids = matches.ids or []
        if matches.candidates is not None:
            ids = list(matches.candidates.values_list("pk", flat=True)[:MAX_INDEX_MATCHES])
        stored = matches.rows.filter(pk__in=ids).defer("body")
        best_rank = min([best_rank, *(rank_match(event, text) for event in stored)])
    return [event for event in events if rank_match(event, text) == best_rank]
