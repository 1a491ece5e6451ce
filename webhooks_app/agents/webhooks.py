"""Find, create and delete the endpoints that back A2A and MCP subscriptions."""

from collections.abc import Callable, Iterable
from contextlib import suppress

from django.db.models import QuerySet

from ..actions.access.actor import Actor
from ..actions.access.visible import visible_endpoints
from ..actions.endpoints.lifecycle import delete_endpoint
from ..actions.endpoints.owner import resolve_owner
from ..exceptions import NotFound
from ..models import Endpoint


def webhooks_of(actor: Actor, named: str) -> QuerySet[Endpoint]:
    """Return the actor's own endpoints whose descriptions start with `named`, oldest first.

    The description serves as the lookup key and also shows users what the endpoint is for.
    """
    endpoints = visible_endpoints(actor).filter(**resolve_owner(actor, None, None))
    return endpoints.filter(description__startswith=named).select_related("state").order_by("pk")


def found_or_made(
    actor: Actor, named: QuerySet[Endpoint], make: Callable[[], Endpoint]
) -> tuple[Endpoint, bool]:
    """Return the first endpoint in `named`, or create one with `make()`. Also return whether it is new.

    If concurrent requests create several, only the oldest is kept. Primary keys increase in commit order.
    """
    existing = named.first()
    if existing is None:
        created = make()
        existing = named.first() or created
        if existing.pk == created.pk:
            return created, True
        delete_all(actor, [created])
    return existing, False


def delete_all(actor: Actor, webhooks: Iterable[Endpoint]) -> None:
    """Delete endpoints, ignoring any that another request has already deleted."""
    for endpoint in webhooks:
        with suppress(NotFound):
            delete_endpoint(actor, endpoint)
