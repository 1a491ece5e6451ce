"""Read the body of one event, and distinguish a removed body from one that is temporarily unavailable."""

from django.db import connections

from ... import conf
from ...core import formats
from ...core.compression import is_plain
from ...core.events.context import add_context
from ...core.events.versions import add_type_version
from ...destinations.payload import redact_event
from ...models import Event, OutboxEntry
from ...pipeline.events.payloads import read_payloads
from ..access.actor import Actor
from .filtering import PayloadsUnavailable


def load_body(actor: Actor, event: Event) -> bytes | None:
    """Return the event's body, or None if it has been removed. Only the platform gets redacted values.

    Raises:
        PayloadsUnavailable: The event's outbox database or the TENANCY class is unavailable, or the body
            cannot be decoded.
    """
    stored = _load_from_outbox(event) if event.pk is None else _load_stored(event)
    if stored is None:
        return None
    if not is_plain(stored.envelope):
        raise PayloadsUnavailable("the event's stored payload cannot be decoded")
    is_complete = actor.scope == "platform" or not stored.envelope
    return (stored if is_complete else redact_event(event.type, stored)).envelope


def _load_from_outbox(event: Event) -> formats.Event | None:
    """Read the body of an unsaved event, which fan-out has not reached yet."""
    entries = OutboxEntry.objects.using(event.outbox_alias).filter(event_id=event.public_id)
    for body, context, attributes in entries.values_list("body", "context", "attributes"):
        envelope = add_context(add_type_version(bytes(body), attributes), context)
        return formats.Event(envelope, attributes=attributes)
    return None


def _load_stored(event: Event) -> formats.Event | None:
    payload = read_payloads(conf.current().DATABASE, [event.pk], with_cancelled=True).get(event.pk)
    if payload is not None:
        if payload.body is None:
            return None
        return formats.Event(payload.body, replay=payload.replay, attributes=payload.attributes)
    original = Event.objects.filter(pk=event.replay_of or event.pk)
    outbox_alias = original.values_list("outbox_alias", flat=True).first()
    if outbox_alias is not None and outbox_alias not in connections:  # The project has removed that database.
        return None
    raise PayloadsUnavailable("the event's payload is temporarily unavailable")
