"""Provide the values that a customer needs to create an AWS IAM role that the app can assume."""

from typing import Any, NamedTuple

from ... import conf
from ...core.secrets.iam import build_trust_policy
from ..access.actor import WEBHOOKS_READ, Actor, require
from .fields import ErrorCollector
from .owner import resolve_owner
from .roles import get_external_id


class TrustPolicy(NamedTuple):
    """An IAM trust policy with the principal and external ID that it contains.

    All fields are None if AWS_PRINCIPAL_ARN is not set.
    """

    principal_arn: str | None = None
    external_id: str | None = None
    policy: dict[str, Any] | None = None


def get_trust_policy(
    actor: Actor, tenant_id: str | None = None, partner_id: str | None = None
) -> TrustPolicy:
    """Return the trust policy for a tenant's or partner's roles. The default is the actor's own scope.

    Raises:
        InvalidRequest: An ID is invalid, or both are given.
        NotFound: The tenant or partner is outside the actor's scope.
        PermissionDenied: The actor lacks `webhooks:read`.
    """
    require(actor, WEBHOOKS_READ)
    errors = ErrorCollector()
    owner = errors.check(resolve_owner, actor, tenant_id, partner_id) or {}
    errors.raise_if_any()
    principal = conf.current().AWS_PRINCIPAL_ARN
    if principal is None:
        return TrustPolicy()
    external_id = get_external_id(**owner)
    return TrustPolicy(principal, external_id, build_trust_policy(principal, external_id))
