"""Create and manage endpoints from Python, with the validation and audit log of the REST API.

An endpoint is a URL that is registered to receive events. The REST API and the admin call it a webhook.

Each function takes an `actor`, which is the caller whose permissions are checked. The default,
`SYSTEM_ACTOR`, has every permission for every tenant. The functions raise subclasses of
`webhooks_app.exceptions.ActionError`. Your transaction remains usable after such an exception.
"""

import logging
from collections.abc import Collection, Mapping, Sequence
from datetime import datetime
from types import EllipsisType
from typing import Any, Literal, NamedTuple, TypedDict, Unpack
from uuid import UUID

from django.db.models import QuerySet
from django.utils.functional import Promise
from django.views.decorators.debug import sensitive_variables

from .actions.access import visible
from .actions.access.actor import WEBHOOKS_READ, Actor, require
from .actions.deliveries.attempt import send_test
from .actions.deliveries.pull import acknowledge, extend_deadlines, pull_messages, report_failures
from .actions.deliveries.replay import Replayed
from .actions.deliveries.replay import replay as replay_events
from .actions.endpoints import fields, keys, lifecycle, pins
from .actions.endpoints.pins import PinResult
from .actions.endpoints.pull import rotate_token as rotate_pull_token
from .actions.endpoints.register import RegistrationResult, register_endpoint
from .actions.endpoints.secrets import expire_old_secrets as expire_replaced_keys
from .actions.endpoints.secrets import rotate_secret
from .actions.endpoints.trimming import trim_value
from .actions.endpoints.trust_policy import TrustPolicy, get_trust_policy
from .actions.endpoints.update import UpdateResult, update_endpoint
from .actions.endpoints.update_or_create import update_or_create_endpoint
from .actions.jobs import recover as recovery
from .actions.jobs.backfill import count_backfill as count_existing_rows
from .actions.jobs.backfill import start_backfill
from .actions.python_caller import (
    SYSTEM_ACTOR,
    Reference,
    owner_id,
    resolve_id_argument,
    to_plain_channels,
    to_plain_filter,
    to_plain_value,
    use_argument_names,
)
from .core.pull import DEFAULT_LIMIT
from .core.text.trimming import trim
from .models import Attempt, Endpoint, Job
from .pipeline.pull.offer import PulledMessage
from .scrubbing import protect_error_reports

__all__ = [
    "CreateOptions",
    "EndpointWithSecret",
    "PinResult",
    "PullEndpoint",
    "PulledMessage",
    "Replayed",
    "SavedEndpoint",
    "TrustPolicy",
    "UpdateOptions",
    "ack",
    "aws_trust_policy",
    "backfill",
    "count_backfill",
    "create",
    "create_endpoint",
    "create_pull",
    "delete",
    "dismiss_missed",
    "expire_old_secrets",
    "extend",
    "get",
    "list",
    "nack",
    "pause",
    "pin",
    "pin_subscribers",
    "public_keys",
    "pull",
    "recover",
    "replay",
    "resume",
    "rotate",
    "rotate_token",
    "test",
    "update",
    "update_or_create",
]

logger = logging.getLogger("webhooks_app.endpoints")

# An instance, a public ID ("whk_...") or a primary key.
type EndpointRef = Endpoint | str | int


class EndpointWithSecret(NamedTuple):
    """An endpoint and its new signing secret, which cannot be retrieved again."""

    endpoint: Endpoint
    # Empty if the endpoint signs only with a private key. See `public_keys()`.
    secret: str

    def __repr__(self) -> str:
        return f"EndpointWithSecret(endpoint={self.endpoint!r}, secret='********')"


class SavedEndpoint(NamedTuple):
    """The result of `update_or_create()`. `secret` is empty unless the call has created the endpoint."""

    endpoint: Endpoint
    created: bool
    secret: str

    def __repr__(self) -> str:
        return f"SavedEndpoint(endpoint={self.endpoint!r}, created={self.created}, secret='********')"


class PullEndpoint(NamedTuple):
    """A new pull endpoint with its signing secret and its token, which cannot be retrieved again."""

    endpoint: Endpoint
    secret: str
    token: str

    def __repr__(self) -> str:
        return f"PullEndpoint(endpoint={self.endpoint!r}, secret='********', token='********')"


class _Options(TypedDict, total=False):
    """The options that `create_endpoint()` and `update()` share. See docs/reference/python.md."""

    description: str | Promise | None
    enabled: bool
    external_id: str | int | UUID | None
    metadata: Mapping[str, str | Promise] | None
    # Send only the events of these users or accounts, as passed to `emit(identity=...)`.
    identity_ids: Collection[Reference] | None
    channels: Collection[Reference] | None
    # Conditions on an event's data. An event is sent only if it meets them.
    filter: Mapping[str, Any] | None
    policy: str
    policy_overrides: Mapping[str, Any] | None
    method: Literal["POST", "PUT", "PATCH"]
    headers: Mapping[str, str | Promise] | Sequence[Mapping[str, Any]]
    authentication: Mapping[str, Any] | None
    # The maximum number of concurrent requests to the endpoint.
    max_in_flight: int
    # The number of concurrent requests that the receiver is known to handle, however slowly it responds.
    min_in_flight: int | None
    ordering: Literal["none", "fifo", "subject"]
    rate_limit: Mapping[str, float] | None
    # Send only the newest event of each type and subject: {"quiet_seconds": 30, "max_seconds": 300}.
    debounce: Mapping[str, int] | None
    # Send several events per request, as a JSON array: {"max_events": 100, "max_seconds": 5}.
    batch: Mapping[str, int] | None
    format: str
    api_version: str | None  # "latest" keeps the current payload versions when you publish new ones.
    event_versions: Mapping[str, int] | None  # Keeps single types on a version: {"order.paid": 1}.
    # The `source` attribute of the CloudEvents formats.
    source: str | None
    # Which fields of an event's data are sent. "thin" sends all except personal fields. "fat" also sends the
    # personal fields in `acknowledged_fields`. "snapshot" sends only `fields`. Stripe uses "thin" and
    # "snapshot" with other meanings.
    payload_mode: Literal["thin", "snapshot", "fat"]
    # The paths in an event's data that the "snapshot" mode sends, such as ["customer.name"].
    fields: Collection[str]
    # Count an event as delivered only after the receiver has confirmed it with a signed receipt.
    receipts: bool
    expires_at: datetime | None
    # Another endpoint, to which an event is forwarded if its delivery finishes without success.
    dead_letter_to: EndpointRef | None


class CreateOptions(_Options, total=False):
    """The optional keyword arguments of `create_endpoint()`."""

    environment: Literal["live", "test"]
    secret: str | None
    # The signature schemes, such as ["v1"].
    signing: Sequence[str]
    # Instead of `secret`, the secrets that the endpoint had in another system, oldest first.
    existing_secrets: Sequence[str]
    # Also queue all matching past events that are still stored. The REST API calls this `"from": "earliest"`.
    earliest: bool


class UpdateOptions(_Options, total=False):
    """The fields that `update()` can change."""

    url: str
    event_types: Collection[str]
    # The personal fields that the endpoint's owner opts in to receiving, such as ["order.paid:email"].
    acknowledged_fields: Collection[str]
    # Allow `url` to change while deliveries are pending, and send those deliveries to the new URL.
    retarget_pending: bool


@sensitive_variables()
def create_endpoint(
    url: str,
    event_types: Collection[str],
    tenant: Reference | EllipsisType = ...,
    *,
    partner: Reference | EllipsisType = ...,
    platform: bool = False,
    actor: Actor = SYSTEM_ACTOR,
    **options: Unpack[CreateOptions],
) -> EndpointWithSecret:
    """Create an endpoint and return it with its signing secret.

    Inside `transaction.atomic()`, the endpoint is committed or rolled back with your other changes.

    Args:
        url: The URL that receives the events. Its host name is resolved and validated.
        event_types: Event types or patterns, such as `["order.*"]`. `["*"]` subscribes to all types.
        tenant: The tenant whose events the endpoint receives, given as in `emit()`.
        partner: Instead of `tenant`, the partner whose tenants' events the endpoint receives.
        platform: Instead of both, receive the events of every tenant, and those without a tenant. One of the
            three arguments is required, unless `actor` is a tenant or partner, which then owns the endpoint.
        **options: The keys of `CreateOptions`. See "Options" in docs/reference/python.md.

    Raises:
        InvalidRequest: An argument is invalid. `errors` lists each problem.
        LimitReached: The tenant, partner or platform already has MAX_ENDPOINTS endpoints.
    """
    protect_error_reports()
    _check_keywords("create_endpoint", options, CreateOptions.__optional_keys__)
    values = {**options, "url": url, "event_types": event_types, "platform": platform}
    created = _register(actor, tenant, partner, values)
    return EndpointWithSecret(created.endpoint, created.secret)


create = create_endpoint


@sensitive_variables()
def create_pull(
    event_types: Collection[str],
    tenant: Reference | EllipsisType = ...,
    *,
    partner: Reference | EllipsisType = ...,
    platform: bool = False,
    actor: Actor = SYSTEM_ACTOR,
    **options: Unpack[CreateOptions],
) -> PullEndpoint:
    """Create an endpoint without a URL, whose consumer pulls the events. This requires PULL_ENDPOINTS.

    The arguments and exceptions are those of `create_endpoint()`.
    """
    protect_error_reports()
    _check_keywords("create_pull", options, CreateOptions.__optional_keys__)
    values = {**options, "pull": True, "event_types": event_types, "platform": platform}
    created = _register(actor, tenant, partner, values)
    return PullEndpoint(created.endpoint, created.secret, created.pull_token)


def pull(
    endpoint: EndpointRef, *, limit: int = DEFAULT_LIMIT, actor: Actor = SYSTEM_ACTOR
) -> Sequence[PulledMessage]:
    """Return a pull endpoint's oldest events. Call this outside a transaction.

    The events are offered again unless you pass their IDs to `ack()` within PULL_ACK_SECONDS.
    """
    return pull_messages(actor, get(endpoint, actor=actor), limit=limit)


def ack(endpoint: EndpointRef, ids: Collection[str], *, actor: Actor = SYSTEM_ACTOR) -> Sequence[str]:
    """Mark pulled messages as delivered, and return the IDs of those that this call changed."""
    return acknowledge(actor, get(endpoint, actor=actor), to_plain_value(ids))


def nack(
    endpoint: EndpointRef, lease_ids: Collection[str], *, reason: str = "", actor: Actor = SYSTEM_ACTOR
) -> Sequence[str]:
    """Report that pulled messages have failed, and return the lease IDs that this call has ended.

    The events follow the retry schedule, and the page of a single message's delivery shows the reason.
    """
    return report_failures(actor, get(endpoint, actor=actor), to_plain_value(lease_ids), reason=reason)


def extend(
    endpoint: EndpointRef,
    lease_ids: Collection[str],
    *,
    seconds: int | None = None,
    actor: Actor = SYSTEM_ACTOR,
) -> Sequence[str]:
    """Keep pulled messages for `seconds` from now, and return the lease IDs that last that long.

    The default is PULL_ACK_SECONDS. No lease lasts longer than an hour after its pull.
    """
    return extend_deadlines(actor, get(endpoint, actor=actor), to_plain_value(lease_ids), seconds=seconds)


@sensitive_variables()
def rotate_token(endpoint: EndpointRef, *, actor: Actor = SYSTEM_ACTOR) -> str:
    """Replace a pull endpoint's token and return the new one. The old token stops working immediately."""
    return rotate_pull_token(actor, get(endpoint, actor=actor))


def aws_trust_policy(
    tenant: Reference | EllipsisType = ...,
    *,
    partner: Reference | EllipsisType = ...,
    actor: Actor = SYSTEM_ACTOR,
) -> TrustPolicy:
    """Return the trust policy, with the external ID, that the IAM roles of a tenant or partner must have.

    Pass `tenant` or `partner` as in `create_endpoint()`, or neither for the actor's own policy. All fields of
    the result are None unless AWS_PRINCIPAL_ARN is set.
    """
    protect_error_reports()
    with use_argument_names():
        return get_trust_policy(actor, owner_id("tenant", tenant), owner_id("partner", partner))


def get(
    endpoint: EndpointRef, *, tenant: Reference | EllipsisType = ..., actor: Actor = SYSTEM_ACTOR
) -> Endpoint:
    """Read an endpoint and its `state` from the database.

    Pass `tenant` when the ID comes from a user, so that another tenant's endpoint is not found.

    Raises:
        NotFound: The endpoint does not exist, is deleted or belongs to another tenant.
    """
    rows = list(tenant=tenant, actor=actor)
    if isinstance(endpoint, Endpoint):
        endpoint = endpoint.public_id
    if isinstance(endpoint, bool) or not isinstance(endpoint, str | int):
        raise TypeError(f"Expected an Endpoint or its ID, not {type(endpoint).__name__}.")
    if isinstance(endpoint, int):
        found = rows.filter(pk=endpoint).first()
    else:
        endpoint = trim(endpoint)
        # PostgreSQL rejects NUL characters and lone surrogates with an error.
        found = rows.filter(public_id=endpoint).first() if endpoint.isprintable() else None
    if found is None:
        raise visible.not_found("webhook_not_found")
    return found


def list(
    *,
    tenant: Reference | EllipsisType = ...,
    partner: Reference | EllipsisType = ...,
    environment: Literal["live", "test"] | EllipsisType = ...,
    external_id: str | int | UUID | EllipsisType = ...,
    actor: Actor = SYSTEM_ACTOR,
) -> QuerySet[Endpoint]:
    """Return the endpoints that are not deleted, oldest first.

    Passing None as a filter raises InvalidRequest, so that a user without a tenant is never shown the
    endpoints of all tenants. To list all endpoints, omit the argument.
    """
    require(actor, WEBHOOKS_READ)
    errors, filters = fields.ErrorCollector(), {}
    for name, owner in (("tenant", tenant), ("partner", partner)):
        if owner is not ...:
            filters[f"{name}_id"] = errors.check(_clean_owner_filter, name, owner)
    if environment is not ...:
        filters["environment"] = errors.check(fields.clean_environment, environment)
    if external_id is not ...:
        filters["external_id"] = errors.check(_clean_external_id_filter, external_id)
    errors.raise_if_any()
    return visible.visible_endpoints(actor).filter(**filters).select_related("state").order_by("pk")


@sensitive_variables()
def update(
    endpoint: EndpointRef, *, actor: Actor = SYSTEM_ACTOR, **changes: Unpack[UpdateOptions]
) -> Endpoint:
    """Change the given fields and return the updated endpoint.

    Raises:
        InvalidRequest: A value is invalid, or no field is given.
        Conflict: The URL changes while deliveries are pending, and `retarget_pending` is not set.
    """
    protect_error_reports()
    _check_keywords("update", changes, UpdateOptions.__optional_keys__)
    with use_argument_names():
        updated = update_endpoint(actor, get(endpoint, actor=actor), _build_action_fields(actor, changes))
    _log_warnings(updated.endpoint, updated.warnings)
    return _get_updated(updated, actor)


@sensitive_variables()
def update_or_create(
    url: str,
    event_types: Collection[str],
    tenant: Reference | EllipsisType = ...,
    *,
    partner: Reference | EllipsisType = ...,
    platform: bool = False,
    acknowledged_fields: Collection[str] | EllipsisType = ...,
    retarget_pending: bool = False,
    actor: Actor = SYSTEM_ACTOR,
    **options: Unpack[CreateOptions],
) -> SavedEndpoint:
    """Update the owner's endpoint that has the required option `external_id`, or create it.

    A repeated or concurrent call with the same arguments changes nothing. The arguments and exceptions are
    those of `create_endpoint()` and `update()`. An existing endpoint keeps the options that you omit, and
    ignores `secret`, `existing_secrets`, `signing` and `earliest`.
    """
    protect_error_reports()
    _check_keywords("update_or_create", options, CreateOptions.__optional_keys__)
    values = {**options, "url": url, "event_types": event_types, "platform": platform}
    values["retarget_pending"] = retarget_pending
    if acknowledged_fields is not ...:
        values["acknowledged_fields"] = acknowledged_fields
    with use_argument_names():
        owner = {"tenant_id": owner_id("tenant", tenant), "partner_id": owner_id("partner", partner)}
        saved = update_or_create_endpoint(actor, {**owner, **_build_action_fields(actor, values)})
    _log_warnings(saved.endpoint, saved.warnings)
    if isinstance(saved, RegistrationResult):
        return SavedEndpoint(saved.endpoint, created=True, secret=saved.secret)
    return SavedEndpoint(_get_updated(saved, actor), created=False, secret="")


def pin(
    endpoint: EndpointRef, event_type: str, version: int, *, only: bool = False, actor: Actor = SYSTEM_ACTOR
) -> Endpoint:
    """Keep an endpoint on a version of an event type, and on its present versions of all other types.

    With `only`, the other types and the API version are not pinned, unless they already are.

    Raises:
        InvalidRequest: The type or version is unknown, or an earlier version lacks PAYLOAD_CONVERTER.
        PermissionDenied: The actor is not an operator.
    """
    pins.pin_endpoint(actor, get(endpoint, actor=actor), event_type, version, only=only)
    return get(endpoint, actor=actor)


def pin_subscribers(
    event_type: str, version: int, *, only: bool = False, dry_run: bool = False, actor: Actor = SYSTEM_ACTOR
) -> PinResult:
    """Like `pin()`, for the type's subscribers in all tenants. Individual and older pins are kept."""
    return pins.pin_subscribers(actor, event_type, version, only=only, dry_run=dry_run)


def delete(endpoint: EndpointRef, *, actor: Actor = SYSTEM_ACTOR) -> None:
    """Delete an endpoint and destroy its secrets.

    Its pending deliveries are never sent. They finish in the state `dead_lettered`, which means that a
    delivery can no longer be attempted.
    """
    lifecycle.delete_endpoint(actor, get(endpoint, actor=actor))


def pause(endpoint: EndpointRef, *, actor: Actor = SYSTEM_ACTOR) -> Endpoint:
    """Stop sending to the endpoint until `resume()` is called. New events are still queued."""
    return get(lifecycle.pause(actor, get(endpoint, actor=actor)), actor=actor)


def resume(endpoint: EndpointRef, *, actor: Actor = SYSTEM_ACTOR) -> Endpoint:
    """Send to a paused endpoint again, and close its circuit breaker."""
    return get(lifecycle.resume(actor, get(endpoint, actor=actor)), actor=actor)


def dismiss_missed(endpoint: EndpointRef, *, actor: Actor = SYSTEM_ACTOR) -> Endpoint:
    """Stop counting the events that an endpoint has missed so far. They can still be recovered."""
    return get(lifecycle.dismiss_missed(actor, get(endpoint, actor=actor)), actor=actor)


@sensitive_variables()
def rotate(
    endpoint: EndpointRef,
    *,
    overlap_hours: int = 24,
    secret: str | None = None,
    signing: Sequence[str] | None = None,
    keep_secret: bool = False,
    actor: Actor = SYSTEM_ACTOR,
) -> EndpointWithSecret:
    """Replace the signing secret and return the endpoint with the new secret.

    Args:
        overlap_hours: How long requests are also signed with the previous secret, from 0 to 168.
        secret: Your own secret or `whsk_...` private key. By default, a secret is generated.
        signing: The signature schemes to use from now on. By default, they do not change.
        keep_secret: Change only the schemes. The returned secret is then empty.
    """
    row = get(endpoint, actor=actor)
    rotated = rotate_secret(
        actor, row, overlap_hours=overlap_hours, secret=secret, signing=signing, keep_secret=keep_secret
    )
    _log_warnings(row, rotated.warnings)
    return EndpointWithSecret(get(row, actor=actor), rotated.secret)


def expire_old_secrets(endpoint: EndpointRef, *, actor: Actor = SYSTEM_ACTOR) -> int:
    """End the overlap of earlier rotations now, and return the number of keys that no longer sign."""
    return expire_replaced_keys(actor, get(endpoint, actor=actor))


def public_keys(endpoint: EndpointRef, *, actor: Actor = SYSTEM_ACTOR) -> tuple[str, ...]:
    """Return the keys that verify the endpoint's asymmetric signatures, newest first."""
    return tuple(
        key.public_key for key in keys.load_active_keys(get(endpoint, actor=actor)) if key.public_key
    )


def test(
    endpoint: EndpointRef,
    *,
    event_type: str | None = None,  # noqa: PT028
    forged: bool = False,  # noqa: PT028
    actor: Actor = SYSTEM_ACTOR,  # noqa: PT028
) -> Attempt:
    """Send one test event immediately and return the attempt, whether or not it succeeded.

    The call waits for the receiver up to the policy's timeout, so avoid it inside a transaction. An HTTP
    request has the header `webhook-test: true`.

    Args:
        event_type: A registered event type whose example is sent instead of `webhook.test`.
        forged: Sign with a wrong key, to confirm that the receiver rejects the request.
    """
    return send_test(actor, get(endpoint, actor=actor), event_type=event_type, forged=forged)


# Without this, pytest collects the function from every test module that imports it.
test.__test__ = False  # type: ignore[attr-defined]


def replay(
    endpoint: EndpointRef,
    event_ids: Collection[str] | None = None,
    *,
    since: datetime | None = None,
    until: datetime | None = None,
    status: Literal["dead", "failed", "succeeded"] | None = None,
    to: EndpointRef | None = None,
    webhook_id: Literal["same", "new"] | None = None,
    actor: Actor = SYSTEM_ACTOR,
) -> Replayed:
    """Queue past events again, including events that were already delivered.

    Args:
        event_ids: Up to 100 event IDs.
        since: Instead of IDs, the start of a period that contains up to 1,000 events.
        until: The exclusive end of the period.
        status: Replay only the events of the period whose delivery has this status. `dead` means that the
            delivery finished without success or was canceled. `failed`, despite its name, means that the
            delivery is still pending and will be retried, because its last attempt failed. `succeeded` means
            that the event was delivered at least once.
        to: Send the events to this endpoint instead of `endpoint`.
        webhook_id: A mode, not an ID. With `same`, each event keeps its original ID in the `webhook-id`
            header. With `new`, each event gets a new ID, so the receiver does not discard it as a duplicate.
            By default, the endpoint's policy decides.
    """
    return replay_events(
        actor,
        get(endpoint, actor=actor),
        event_ids=trim_value(to_plain_value(event_ids)),
        since=since,
        until=until,
        status=status,
        to=None if to is None else get(to, actor=actor),
        webhook_id=webhook_id,
    )


def recover(
    endpoint: EndpointRef, since: datetime, *, until: datetime | None = None, actor: Actor = SYSTEM_ACTOR
) -> Job:
    """Start a background job that queues the events which the endpoint missed from `since` to `until`."""
    return recovery.recover(actor, get(endpoint, actor=actor), since=since, until=until)


def backfill(
    endpoint: EndpointRef, event_types: Collection[str] | None = None, *, actor: Actor = SYSTEM_ACTOR
) -> Job:
    """Start a background job that sends the existing rows of the models that allow it to the endpoint.

    `event_types` limits it to some of the types that the endpoint subscribes to.

    Raises:
        Conflict: The endpoint is disabled, or has an unfinished backfill.
        InvalidRequest: No row is selected. The message says why.
    """
    with use_argument_names():
        return start_backfill(actor, get(endpoint, actor=actor), to_plain_value(event_types))


def count_backfill(endpoint: EndpointRef, *, actor: Actor = SYSTEM_ACTOR) -> Mapping[str, int]:
    """Count the rows that `backfill()` would read, by event type. Conditions and filters can exclude some."""
    with use_argument_names():
        return count_existing_rows(actor, get(endpoint, actor=actor))


def _register(
    actor: Actor, tenant: object, partner: object, options: Mapping[str, Any]
) -> RegistrationResult:
    with use_argument_names():
        owner = {"tenant_id": owner_id("tenant", tenant), "partner_id": owner_id("partner", partner)}
        created = register_endpoint(actor, {**owner, **_build_action_fields(actor, options)})
    _log_warnings(created.endpoint, created.warnings)
    return created


def _clean_owner_filter(name: str, owner: object) -> str:
    return fields.clean_text(name, owner_id(name, owner), at_most=fields.MAX_ID_LENGTH)


def _clean_external_id_filter(value: object) -> str:
    text = trim_value(resolve_id_argument("external_id", value))
    return fields.clean_text("external_id", text, at_most=fields.MAX_EXTERNAL_ID_LENGTH)


def _check_keywords(function: str, keywords: Collection[str], allowed: frozenset[str]) -> None:
    for name in keywords:
        if name not in allowed:
            raise TypeError(
                f"{function}() got an unexpected keyword argument {name!r}. "
                f"The options are: {', '.join(sorted(allowed))}."
            )


def _build_action_fields(actor: Actor, options: Mapping[str, Any]) -> dict[str, Any]:
    """Convert keyword arguments to the JSON values that the functions in `actions` expect."""
    values = {name: to_plain_value(value) for name, value in options.items()}
    for name, convert in (("channels", to_plain_channels), ("filter", to_plain_filter)):
        if name in values:
            values[name] = convert(values[name])
    if "event_types" in values:
        values["events"] = values.pop("event_types")
    for name in ("headers", "metadata"):
        if isinstance(values.get(name), Mapping):
            values[name] = {key: to_plain_value(value) for key, value in values[name].items()}
    if isinstance(values.get("headers"), Mapping):
        values["headers"] = [{"name": name, "value": value} for name, value in values["headers"].items()]
    identities = values.get("identity_ids")
    if isinstance(identities, Sequence) and not isinstance(identities, str | bytes):
        values["identity_ids"] = [resolve_id_argument("identity_ids", identity) for identity in identities]
    if values.get("dead_letter_to") is not None:
        values["dead_letter_to"] = get(values["dead_letter_to"], actor=actor).public_id
    return values


def _get_updated(result: UpdateResult, actor: Actor) -> Endpoint:
    endpoint = get(result.endpoint, actor=actor)
    endpoint.cancelled_deliveries = result.cancellation.cancelled_deliveries
    endpoint.cancellation_job_id = result.cancellation.cancellation_job_id
    return endpoint


def _log_warnings(endpoint: Endpoint, warnings: Sequence[str]) -> None:
    for warning in warnings:
        logger.warning("Endpoint %s: %s", endpoint.public_id, warning)
