"""Permission checks that decide what the admin and the portal display."""

from ..actions.access.actor import VIEW_EVENT, Actor, find_missing_permissions
from ..actions.access.visible import get_forbidden_types


def may_read_responses(actor: Actor) -> bool:
    """Return whether the actor may read every response of its endpoints, whichever event it was for."""
    return not (
        actor.scope == "partner"
        or find_missing_permissions(actor, ("view_attempt", VIEW_EVENT))
        or get_forbidden_types(actor)
    )
