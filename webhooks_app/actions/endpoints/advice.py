"""What is allowed, but may be a slip: whoever asked for it is told in a sentence."""

from collections.abc import Iterator, Sequence
from difflib import get_close_matches

from ...core.matching import EVERYTHING, OPERATIONAL, WILDCARDS
from ...core.overrides import clamping_warnings
from ...core.signing import Key
from ...core.signing.keys import Secret
from ...core.texts import say
from ...destinations.policy import policy_of
from ...event_types import event_types
from ...models import Endpoint, Event, Tenant
from ...tenancy import host
from .pasted import padded_id_warning

# Unknown event types that are told of: to look for similar ones takes time.
MOST = 5


def about(alias: str, endpoint: Endpoint, key: Key | None) -> tuple[str, ...]:
    """Return what may be a slip in a new endpoint; at most three short queries."""
    return (
        *about_events(endpoint.events),
        *about_ids("tenant", [endpoint.tenant_id]),
        *about_ids("partner", [endpoint.partner_id]),
        *about_ids("identity", endpoint.identity_ids),
        *about_tenant(alias, endpoint.tenant_id),
        *about_secret(key),
        *about_policy(endpoint),
    )


def about_policy(endpoint: Endpoint) -> list[str]:
    """Return warnings about policy overrides that are clamped to a limit."""
    return clamping_warnings(endpoint.policy_overrides, policy_of(endpoint))


def about_ids(kind: str, ids: Sequence[str | None] | None) -> list[str]:
    """Return warnings about IDs that start or end with whitespace or an invisible character."""
    return [warning for each in ids or () if (warning := padded_id_warning(kind, each))][:MOST]


def about_events(patterns: Sequence[str]) -> list[str]:
    """Doubt a subscription to nothing, to everything, and to types that the host's catalogue lacks."""
    told = []
    if not patterns:
        told = [say("It has no event types, so it receives nothing.")]
    elif EVERYTHING in patterns:
        told = [say("It receives all event types, including those that are added later.")]
    return [*told, *_unknown_types(patterns)]


def _unknown_types(patterns: Sequence[str]) -> list[str]:
    registered = [each.name for each in event_types()]
    if not registered:
        return []
    known = [*registered, *OPERATIONAL]
    told: list[str] = []
    for pattern in patterns:
        if len(told) == MOST:
            break
        is_prefix = pattern.endswith(WILDCARDS)
        if pattern == EVERYTHING or pattern in known:
            continue
        if is_prefix and any(name.startswith(pattern[:-1]) for name in known):
            continue
        near = get_close_matches(pattern[:-2] if is_prefix else pattern, registered, n=1)
        told.append(
            say('No known event type is "{pattern}". Did you mean "{near}"?', pattern=pattern, near=near[0])
            if near
            else say('No known event type is "{pattern}".', pattern=pattern)
        )
    return told


def about_tenant(alias: str, tenant_id: str | None) -> Iterator[str]:
    """Doubt a tenant that neither the table nor any event knows; a table that is not kept knows nothing."""
    tenants = Tenant.objects.using(alias)
    if tenant_id is None or host() is not None or not tenants.exists():
        return
    events = Event.objects.using(alias).filter(tenant_id=tenant_id)
    if not tenants.filter(pk=tenant_id).exists() and not events.exists():
        yield f'The tenant ID "{tenant_id}" matches no known tenant or event. IDs are case-sensitive.'


def about_secret(key: Key | None) -> Iterator[str]:
    """Doubt a secret that is made of letters, as people choose them."""
    if isinstance(key, Secret) and key.raw.isascii():
        yield "The secret looks like text, which can be guessed. Use random bytes."
