"""Permission checks that decide what the admin and the portal display."""

from ..actions.access.actor import VIEW_EVENT, Actor, find_missing_permissions
from ..actions.access.visible import get_forbidden_types


def may_read_responses(actor: Actor) -> bool:
    """Return whether the actor may read all responses from its endpoints.

    A receiver can echo the event's payload in its response, so the actor must be allowed to read every event.
    The result is always False for a partner, because a partner may not read the events that a tenant had
    while it did not belong to that partner.
    """
    return not (
        actor.scope == "partner"
        or find_missing_permissions(actor, ("view_attempt", VIEW_EVENT))
        or get_forbidden_types(actor)
    )
