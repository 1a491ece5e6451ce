"""Change an endpoint's signature schemes without replacing its keys."""

from collections.abc import Sequence

from ...core.signing.keys import ED25519, ES256, PUBLIC_PREFIX, SECRET
from ...db import transactions
from ...destinations.extensions import group_by_key_type
from ...exceptions import InvalidRequest
from ...models import Endpoint, EndpointSecret
from ..access import audit
from ..access.actor import WEBHOOKS_SECRETS, Actor, require
from ..access.audit import locked_endpoint
from ..access.visible import require_event_access
from .change import change_endpoint
from .keys import NewKeys, find_scheme_requiring_secret, is_placeholder


def change_schemes(actor: Actor, endpoint: Endpoint, schemes: Sequence[str]) -> NewKeys:
    """Assign validated schemes to the current keys. Raise InvalidRequest if the schemes need other keys."""
    require(actor, WEBHOOKS_SECRETS)
    schemes_by_key_type = group_by_key_type(schemes)
    with locked_endpoint(actor, endpoint) as (current, _):
        require_event_access(actor, current.events)
        rows = EndpointSecret.objects.filter(endpoint=current, expires_at=None).order_by("-version")
        if {_get_key_type(row) for row in rows} != schemes_by_key_type.keys():
            raise InvalidRequest(
                [("keep_secret", "cannot be used, because the new schemes need other key types")]
            )
        if (scheme_name := find_scheme_requiring_secret(schemes)) and any(
            is_placeholder(current, row) for row in rows
        ):
            raise InvalidRequest(
                [("keep_secret", f"cannot be used, because the endpoint has no secret for {scheme_name}")]
            )
        for row in rows:
            rows.filter(pk=row.pk).update(scheme=" ".join(schemes_by_key_type[_get_key_type(row)]))
        now = transactions.db_now()
        change_endpoint(current, now)
        details = {"fields": ["signing"], "signing": schemes}
        audit.record(actor, "webhook.updated", current, details=details, now=now)
    return NewKeys(tuple(schemes), None, tuple(row.public_key for row in rows if row.public_key))


def _get_key_type(key: EndpointSecret) -> str:
    if key.public_key is None:
        return SECRET
    return ED25519 if key.public_key.startswith(PUBLIC_PREFIX) else ES256
