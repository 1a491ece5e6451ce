"""Permission checks that decide what the admin and the portal display."""

from ..actions.access.actor import VIEW_EVENT, Actor, find_missing_permissions
from ..actions.access.visible import get_forbidden_types


def may_read_responses(actor: Actor) -> bool:
    """Return whether the actor may read all responses from its endpoints.

    A response can echo its event, so the actor must be allowed to read every event. A partner never
    qualifies, because it may not read the events from a time when it did not own the tenant.
    """
    return not (
        actor.scope == "partner"
        or find_missing_permissions(actor, ("view_attempt", VIEW_EVENT))
        or get_forbidden_types(actor)
    )
