"""Send one event to an endpoint that has no delivery of it."""

from django.db import transaction

from ... import conf
from ...models import Endpoint, Event
from ..access.actor import WEBHOOKS_REPLAY, Actor, require
from ..access.audit import lock_endpoint
from .outcomes import list_outcomes
from .replay import Replayed, replay
from .replay_selection import SAME


def send_event(actor: Actor, endpoint: Endpoint, event: Event) -> Replayed:
    """Replay the event with its original ID under every policy, because the receiver has never seen it.

    If the endpoint has a delivery by now, as after a double click, nothing is queued or skipped.
    """
    require(actor, WEBHOOKS_REPLAY)
    with transaction.atomic(using=conf.current().DATABASE):
        endpoint = lock_endpoint(actor, endpoint)
        outcomes = list_outcomes(actor, [event], among=Endpoint.objects.filter(pk=endpoint.pk))
        if any(outcome.delivery for outcome in outcomes.rows):
            return Replayed(queued=0, skipped=())
        return replay(actor, endpoint, event_ids=[event.public_id], webhook_id=SAME)
