"""Register an endpoint: check what was asked for, seal its first secret, return that secret once."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import datetime
from functools import partial
from typing import Any

from django.db import transaction

from ... import conf
from ...core.faults import Fault
from ...core.ssrf import Target
from ...db import transactions
from ...destinations.kinds import HTTPS, kind_of
from ...destinations.network import known_target
from ...exceptions import LimitReached
from ...ids import new_id
from ...models import Endpoint, EndpointState
from ...pipeline.fan_out.match import snapshots
from ..access import audit
from ..access.actor import VIEW_EVENT, WEBHOOKS_MANAGE, Actor, require, require_django
from ..access.audit import lock_limit
from ..access.quotas import checked_url, searching
from ..access.visible import require_reading
from ..jobs.recover import count_from_earliest, replay_from_earliest
from . import advice, keys
from . import fields as checks
from . import owner as owners
from .authentication import check_fits, check_token_url
from .fields import Faults, with_defaults
from .formats import check_personal, with_formats
from .owner import chosen_by, owner_for, same_owner
from .pasted import trim_fields, trim_value


@dataclass(frozen=True, slots=True)
class Registered:
    """A new endpoint, its keys, and what its owner should look at.

    `same_url` are older endpoints with the same URL; `warnings` are sentences about what may be a slip.
    """

    endpoint: Endpoint
    keys: keys.NewKeys
    same_url: tuple[str, ...] = ()
    warnings: tuple[str, ...] = ()

    @property
    def secret(self) -> str:
        """The secret, which can never be read again; empty if the receiver needs none."""
        return self.keys.secret or ""


def register_endpoint(
    actor: Actor,
    *,
    url: str,
    events: Sequence[str],
    tenant_id: str | None = None,
    partner_id: str | None = None,
    identity_ids: Sequence[str] | None = None,
    description: str | None = "",
    policy: str | None = None,
    policy_overrides: Mapping[str, Any] | None = None,
    secret: str | None = None,
    method: str = "POST",
    headers: Sequence[Mapping[str, Any]] = (),
    authentication: Mapping[str, Any] | None = None,
    max_in_flight: int | None = None,
    ordering: str | None = None,
    rate_limit: Mapping[str, Any] | None = None,
    environment: str | None = None,
    signing: Sequence[str] | None = None,
    format: str | None = None,
    source: str | None = None,
    payload_mode: str = "thin",
    fields: Sequence[str] = (),
    receipts: bool = False,
    expires_at: datetime | None = None,
    dead_letter_to: str | None = None,
    earliest: bool = False,
) -> Registered:
    """Create an endpoint of a tenant, of a partner, or (neither given) of the actor's own scope.

    Args:
        events: `["*"]`, event types, or prefix patterns such as `order.*`; `[]` receives nothing.
        identity_ids: only events of these identities; None = all, `[]` = none.
        policy: how to retry; default: the setting DEFAULT_POLICY.
        policy_overrides: own values in place of the policy's.
        secret: an existing `whsec_…`, or `whsk_…` for public-key schemes, to take over; made when left out.
        headers: `{"name", "value", "secret"?}`; secret values, by the mark or else by the name, are sealed.
        authentication: `client_certificate`, `ca_certificates` and `oauth`, for receivers that want them.
        max_in_flight: requests open at once; default: 1 with the ordering `fifo`, else the policy's.
        ordering: `none`, `fifo` or `subject`; default: the policy's.
        rate_limit: `{"per_second": n, "burst": n}`; None = no limit.
        environment: the actor's own, else `live`.
        signing: the schemes to sign by, such as `["v1"]`; default: the policy's, or one that fits `secret`.
        format: the form of its events; default: the policy's.
        source: the CloudEvents attribute of that name; default: the host's.
        payload_mode: `thin`: all data but personal fields; `snapshot`: `fields` alone (`customer.name`).
        expires_at: when it is disabled, unless it is renewed by a later time; None = never.
        dead_letter_to: another webhook of the same owner, which gets the events that are given up here.
        receipts: whether an event counts as delivered only once its receiver has signed for it.
        earliest: begin a job that queues every retained event it may have; else it gets those from now on.

    Raises:
        InvalidRequest: naming every field that is refused; `from`, for more than a million retained events.
        NotFound: for somebody else's tenant or partner.
        LimitReached: MAX_ENDPOINTS are there already.
        TooManyRequests: too many look-ups of host names hang.
        PermissionDenied: without `webhooks:manage`, or what reading the events takes.
    """
    require(actor, WEBHOOKS_MANAGE)
    given: dict[str, Any] = {
        "events": events,
        "identity_ids": identity_ids,
        "description": description,
        "policy": policy or conf.current().DEFAULT_POLICY,
        "policy_overrides": policy_overrides,
        "method": method,
        "headers": headers,
        "authentication": authentication,
        "max_in_flight": max_in_flight,
        "ordering": ordering,
        "rate_limit": rate_limit,
        "format": format,
        "source": source,
        "payload_mode": payload_mode,
        "fields": fields,
        "receipts": receipts,
        "expires_at": expires_at,
        "signing": signing,
    }
    given = trim_fields(given)
    url, environment, dead_letter_to = map(trim_value, (url, environment, dead_letter_to))
    faults = Faults()
    owner = faults.check(owner_for, actor, tenant_id, partner_id)
    environment = faults.check(_environment, actor, environment) or "live"
    endpoint = Endpoint(public_id=new_id("whk"), environment=environment, **(owner or {}))
    endpoint.dead_letter_to = faults.check(owners.dead_letter_to, endpoint, owner and dead_letter_to)
    kind = kind_of(url) if isinstance(url, str) else HTTPS
    given = with_defaults(given, is_broker=kind != HTTPS)
    columns = checks.columns(given, endpoint, faults)
    own = faults.check(keys.given_key, secret)
    default = given["signing"] if signing is not None else keys.schemes_for(own, given["signing"])
    if schemes := faults.check(keys.signing, default):
        faults.check(keys.check_fits, own, schemes)
        faults.check(partial(keys.check_receipts, wanted=columns["receipts"]), schemes)
    if columns["events"] is not None:
        faults.check(partial(check_personal, is_new=True), columns, endpoint)
    require_django(actor, {VIEW_EVENT})  # first: the answer of a look-up tells which names there are
    target = faults.check(checked_url, actor, url)
    faults.check(check_token_url, actor, given["authentication"])
    if target is not None:
        faults.check(check_fits, url, columns["authentication"])
    faults.finish()
    require_reading(actor, columns["events"])
    for name, value in {**with_formats(columns, endpoint, since=0.0), "url": url, "kind": kind}.items():
        setattr(endpoint, name, value)
    endpoint.chosen_by_partner = chosen_by(actor, endpoint.tenant_id)
    # Before the lock of the limit, behind which all that register for this owner queue up.
    total = _begin_with(actor, endpoint, earliest=earliest)
    alias = conf.current().DATABASE
    warnings = advice.about(alias, endpoint, own)
    made_keys = keys.make_keys(endpoint.public_id, schemes or (), own)
    with transaction.atomic(using=alias):
        made = _create(actor, endpoint, schemes or (), target, made_keys=made_keys)
        if total is not None:
            replay_from_earliest(actor, endpoint, total=total)
    return replace(made, warnings=warnings)


def _begin_with(actor: Actor, endpoint: Endpoint, *, earliest: bool) -> int | None:
    """Note from which event on it gets them; return how many of earlier ones, None if it gets none."""
    if not earliest:
        endpoint.snapshots = snapshots()
        return None
    endpoint.snapshots = None  # whoever wants the earliest also wants what waits for fan-out
    with searching(actor, "from"):
        return count_from_earliest(endpoint)


def _environment(actor: Actor, given: object) -> str:
    if given is None:
        return actor.environment or "live"
    name = checks.environment(given)
    if actor.environment not in (None, name):
        raise Fault("environment", f"must be {actor.environment}, the environment of the API key")
    return name


def _create(
    actor: Actor, endpoint: Endpoint, schemes: Sequence[str], target: Target | None, *, made_keys: keys.Made
) -> Registered:
    alias = conf.current().DATABASE
    with transaction.atomic(using=alias):
        _check_limit(alias, actor, endpoint)
        same_url = _same_url(alias, endpoint, target)
        now = endpoint.created_at = endpoint.updated_at = transactions.db_now(alias)
        endpoint.save(using=alias, force_insert=True)
        EndpointState.objects.using(alias).create(endpoint=endpoint, **_first_state(now))
        made = keys.add_keys(endpoint, schemes, made_keys, after=0, now=now)
        audit.record(actor, "webhook.registered", endpoint, details=_details(endpoint, target), now=now)
    return Registered(endpoint, made, same_url)


def _first_state(now: datetime) -> dict[str, Any]:
    """Return what a new state row says: with URL_PROOF nothing leaves before the URL has proven itself."""
    if conf.current().URL_PROOF == "none":
        return {}
    reason = EndpointState.DisabledReason.UNVERIFIED
    return {"enabled": False, "disabled_reason": reason, "disabled_at": now}


def _check_limit(alias: str, actor: Actor, endpoint: Endpoint) -> None:
    lock_limit(alias, endpoint.scope, endpoint.tenant_id or endpoint.partner_id)
    most = conf.current().MAX_ENDPOINTS
    if same_owner(alias, endpoint).count() >= most:
        more = "raise the setting MAX_ENDPOINTS" if actor.scope == "platform" else "ask the operator for more"
        raise LimitReached(
            f"the {endpoint.scope} has reached its limit of {most} webhooks",
            fix=f"Delete one that is no longer needed, or {more}.",
        )


def _same_url(alias: str, endpoint: Endpoint, target: Target | None) -> tuple[str, ...]:
    """Find endpoints that would get each event a second time: allowed, but worth telling."""
    if target is None:
        return ()
    rows = same_owner(alias, endpoint).filter(url__icontains=target.host)
    found = rows.order_by("id").values_list("public_id", "url")[:100]
    return tuple(public_id for public_id, url in found if known_target(url) == target)


def _details(endpoint: Endpoint, target: Target | None) -> dict[str, Any]:
    return {
        "host": target.host if target else "",
        "events": endpoint.events,
        "environment": endpoint.environment,
        "policy": endpoint.policy,
    }
