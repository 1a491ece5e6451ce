"""Find events that may still be in an outbox. Such an event is returned as an unsaved `Event`."""

from collections.abc import Collection
from typing import Final

from ... import conf
from ...core.ids import EVENT_ID
from ...db.outbox import skip_if_unavailable
from ...exceptions import NotFound
from ...models import Event, OutboxEntry
from ...pipeline.emitting.broadcasts import BROADCAST_TYPE
from ...tenancy import load_partner_id
from ..access.actor import Actor
from ..access.visible import get_event, require_event_type_permissions
from .filtering import PayloadsUnavailable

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
            entry = OutboxEntry.objects.using(alias).filter(event_id=public_id).first()
            unread_aliases.remove(alias)
        if entry is not None and entry.type != BROADCAST_TYPE:
            tenant_id = entry.tenant_id
            partner_id = None if tenant_id is None else load_partner_id(conf.current().DATABASE, tenant_id)
            return _build_event(alias, entry, partner_id, body=bytes(entry.body))
    if unread_aliases:
        raise PayloadsUnavailable("a database that may have this event is temporarily unavailable")
    return None


def _build_event(alias: str, entry: OutboxEntry, partner_id: str | None, body: bytes | None = None) -> Event:
    values = {name: getattr(entry, name) for name in _SHARED_COLUMNS}
    return Event(public_id=entry.event_id, partner_id=partner_id, outbox_alias=alias, body=body, **values)


def is_event_visible(actor: Actor, event: Event) -> bool:
    """Apply the rules of `visible_events()` to an event that may be unsaved. Unknown scopes are denied."""
    if actor.environment not in (None, event.environment):
        return False
    if actor.scope == "platform":
        return True
    owner_id = {"tenant": event.tenant_id, "partner": event.partner_id}.get(actor.scope)
    return owner_id is not None and owner_id == actor.scope_id


def find_quarantined_ids(events: Collection[Event]) -> set[str]:
    """Return the IDs of the events whose outbox entries are quarantined."""
    quarantined_ids: set[str] = set()
    for alias in conf.current().OUTBOX_DATABASES:
        ids = [event.public_id for event in events if event.outbox_alias == alias]
        entries = OutboxEntry.objects.using(alias).filter(event_id__in=ids, set_aside_at__isnull=False)
        with skip_if_unavailable(alias):
            quarantined_ids.update(entries.values_list("event_id", flat=True))
    return quarantined_ids
