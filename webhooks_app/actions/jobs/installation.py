"""The checks that the operations on all customers share."""

from datetime import datetime

from django.utils import timezone

from ...exceptions import PermissionDenied
from ..access.actor import (
    WEBHOOKS_REPLAY,
    Actor,
    get_django_permissions,
    require,
    require_django_permissions,
    require_operator,
)
from ..deliveries.replay_selection import check_time_range
from ..endpoints.fields import ErrorCollector


def require_all_customers(actor: Actor, permission: str = WEBHOOKS_REPLAY) -> None:
    """Raise PermissionDenied unless the actor may see and change the deliveries of all customers.

    `permission` is an API permission that the operation needs in addition.
    """
    require_operator(actor)
    for name in (WEBHOOKS_REPLAY, permission):
        require(actor, name)
        require_django_permissions(actor, get_django_permissions(name))
    if actor.environment is not None:
        raise PermissionDenied(
            "this action affects both environments", fix="Use an actor without an environment."
        )


def check_period(since: object, until: object, errors: ErrorCollector) -> None:
    """Validate a period that must have started, and collect any errors."""
    check_time_range(since, until, errors)
    if since is None:
        errors.add("since", "is required")
    elif isinstance(since, datetime) and since.utcoffset() is not None and since > timezone.now():
        errors.add("since", "must not be in the future")
