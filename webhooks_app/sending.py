"""Pause and resume sending to all endpoints, for example during maintenance."""

from .actions import sending_pause
from .actions.access.actor import Actor
from .actions.python_caller import SYSTEM_ACTOR

__all__ = ["pause_sending", "resume_sending"]


def pause_sending(*, actor: Actor = SYSTEM_ACTOR) -> bool:
    """Stop all requests and pulls within five seconds. Events are still accepted, and wait.

    Return False if sending was already paused. In a transaction, the pause takes effect at the commit.

    Raises:
        PermissionDenied: The actor may not manage the endpoints of all customers.
    """
    return sending_pause.pause_sending(actor)


def resume_sending(*, actor: Actor = SYSTEM_ACTOR) -> bool:
    """Send the events that the pause has held. Return False if sending was not paused.

    Raises:
        PermissionDenied: The actor may not manage the endpoints of all customers.
    """
    return sending_pause.resume_sending(actor)
