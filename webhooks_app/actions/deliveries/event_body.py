"""Read the body of one event, and distinguish a removed body from one that is temporarily unavailable."""

from django.db import connections

from ... import conf
from ...models import Event
from ...pipeline.events.payloads import read_payloads
from .filtering import PayloadsUnavailable


def load_body(event: Event) -> bytes | None:
    """Return the event's body, or None if it has been removed. An unsaved event has its own body.

    Raises:
        PayloadsUnavailable: The event's outbox database or the TENANCY class is unavailable.
    """
    if event.pk is None:
        return bytes(event.body or b"")
    payload = read_payloads(conf.current().DATABASE, [event.pk], with_cancelled=True).get(event.pk)
    if payload is not None:
        return payload.body
    original = Event.objects.filter(pk=event.replay_of or event.pk)
    outbox_alias = original.values_list("outbox_alias", flat=True).first()
    if outbox_alias is not None and outbox_alias not in connections:  # The project has removed that database.
        return None
    raise PayloadsUnavailable("the event's payload is temporarily unavailable")
