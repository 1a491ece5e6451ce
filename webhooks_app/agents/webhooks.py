"""Find, create and delete the endpoints that back A2A and MCP subscriptions."""

from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from typing import Any

from django.db.models import QuerySet

from ..actions.access.actor import Actor
from ..actions.access.visible import visible_endpoints
from ..actions.endpoints.lifecycle import delete_endpoint
from ..actions.endpoints.owner import resolve_owner
from ..actions.endpoints.register import register_endpoint
from ..exceptions import NotFound
from ..models import Endpoint


def filter_by_description(actor: Actor, prefix: str) -> QuerySet[Endpoint]:
    """Return the actor's own endpoints whose descriptions start with `prefix`, oldest first.

    The app finds a subscription's endpoint by its description, such as `tasks/1/pushNotificationConfigs/2`.
    The description also shows users what the endpoint is for.
    """
    endpoints = visible_endpoints(actor).filter(**resolve_owner(actor, None, None))
    return endpoints.filter(description__startswith=prefix).select_related("state").order_by("pk")


def register_own_endpoint(actor: Actor, values: Mapping[str, Any]) -> Endpoint:
    """Create an endpoint in the scope that the project has named in the client's actor."""
    return register_endpoint(actor, {**values, "platform": actor.scope == "platform"}).endpoint


def get_or_create_endpoint(
    actor: Actor, matching: QuerySet[Endpoint], create: Callable[[], Endpoint]
) -> tuple[Endpoint, bool]:
    """Return the first endpoint in `matching`, or call `create()`. Also return whether the endpoint is new.

    If concurrent requests each create an endpoint, only the oldest is kept. All requests agree on which one
    is the oldest, because primary keys increase in commit order.
    """
    existing = matching.first()
    if existing is None:
        created = create()
        existing = matching.first() or created
        if existing.pk == created.pk:
            return created, True
        delete_endpoints(actor, [created])
    return existing, False


def delete_endpoints(actor: Actor, endpoints: Iterable[Endpoint]) -> None:
    """Delete endpoints, ignoring any that another request has already deleted."""
    for endpoint in endpoints:
        with suppress(NotFound):
            delete_endpoint(actor, endpoint)
