"""Update the requested fields of an endpoint without overwriting concurrent changes to other fields."""

from collections.abc import Collection, Mapping, Sequence
from copy import copy
from datetime import datetime
from functools import partial
from typing import Any, NamedTuple

from ... import conf
from ...core.addresses.ssrf import Target
from ...core.events.envelope import format_timestamp
from ...core.filters.conditions import format_filter
from ...core.matching.narrowing import admits_more, is_narrowing, is_widening
from ...core.matching.subscriptions import find_uncovered_patterns
from ...db import transactions
from ...destinations.kinds import get_destination_type
from ...destinations.network import parse_stored_url
from ...exceptions import Conflict, InvalidRequest
from ...models import Attempt, Endpoint, EndpointState
from ..access import audit
from ..access.actor import VIEW_EVENT, WEBHOOKS_MANAGE, Actor, require, require_django_permissions
from ..access.audit import Check, locked_endpoint
from ..access.quotas import limit_query_time, validate_url
from ..access.visible import find_forbidden_pending_types, require_event_access
from ..deliveries.cancel import select_pending
from ..jobs.retry_now import make_retries_due
from ..jobs.unsubscribe import Cancellation, apply_narrowing
from . import advice, authentication, chat, versions
from .batches import check_batch
from .change import (
    CLOSED_BREAKER,
    INITIAL_HEALTH,
    change_endpoint,
    change_state,
    restart_concurrency,
    start_generation,
)
from .debounce import apply_debounce_change
from .declarations import FIELDS, build_audit_details, clean_fields, trim_fields
from .fields import ErrorCollector
from .formats import apply_format_history, check_personal_fields
from .headers import check_headers_resubmitted, redact_headers
from .keys import check_receipts, get_current_schemes, is_placeholder
from .lifecycle import UNVERIFIED_REASONS, URL_CHANGED, disable, enable, enable_locked
from .owner import (
    GONE,
    build_earlier_events_error,
    check_endpoint_limit,
    get_configuring_partner_id,
    reserve_external_id,
    would_block_earlier_events,
)
from .pull import check_pull_options

EXPIRED = EndpointState.DisabledReason.EXPIRED
# The URL_CHANGE value that disables an endpoint until a test of its new URL succeeds.
DISABLE_ON_URL_CHANGE = "disable"


def retarget(
    actor: Actor,
    endpoint: Endpoint,
    state: EndpointState,
    url: str,
    *,
    retarget_pending: bool,
    now: datetime,
) -> dict[str, Any]:
    """Reset a locked state row for a new URL, and return the details for the audit log.

    Args:
        retarget_pending: Whether pending deliveries are sent to the new URL.

    Raises:
        Conflict: Deliveries are pending and `retarget_pending` is false (`deliveries_pending`).
    """
    has_pending = bool(select_pending(endpoint.pk).values_list("pk")[:1])
    if has_pending and not retarget_pending:
        raise Conflict(
            "deliveries to the current URL are still pending",
            code="deliveries_pending",
            fix="Wait for them to finish, or set retarget_pending: true to send them to the new URL.",
        )
    # Clear the record of earlier successes too, so that the new URL is treated as untested until its first
    # successful response.
    columns = {
        **INITIAL_HEALTH,
        "latency_ms": None,
        "idle_latency_ms": None,
        "last_success_at": None,
        "tested_at": None,
    }
    # Without the success that followed it, the last failure would seem unresolved.
    if state.has_worked and not state.is_failing:
        columns |= {"last_failure_at": None, "last_error": ""}
    if must_verify_new_url():
        columns |= _require_verification(actor, endpoint, state, now)
    start_generation(actor, endpoint, state, columns, cause="url_changed", now=now)
    return {"old": _extract_host(endpoint.url), "new": _extract_host(url), "retargeted": has_pending}


def must_verify_new_url() -> bool:
    """Return whether a change of the URL disables an endpoint until a test succeeds."""
    return conf.current().URL_CHANGE == DISABLE_ON_URL_CHANGE or conf.current().URL_PROOF != "none"


def confirm_url(actor: Actor, endpoint: Endpoint, url: str, *, attempt: str) -> None:
    """Enable an unverified endpoint after a successful test of `url`, unless its URL has changed since.

    `attempt` is the public ID of the test's attempt, for the audit log. Raise NotFound if the endpoint was
    deleted concurrently.
    """
    unverified = EndpointState.objects.filter(enabled=False, disabled_reason__in=UNVERIFIED_REASONS)
    if not unverified.filter(pk=endpoint.pk).exists():
        return
    with locked_endpoint(actor, endpoint) as (current, state):
        if state.disabled_reason in UNVERIFIED_REASONS and current.url == url:
            enable_locked(actor, current, state, attempt=attempt)
            make_retries_due(actor, current)


def _require_verification(
    actor: Actor, endpoint: Endpoint, state: EndpointState, now: datetime
) -> dict[str, Any]:
    """Return the columns that disable the endpoint until a test succeeds.

    If the endpoint is already disabled, `url_changed` replaces its previous reason.
    """
    if state.disabled_reason == GONE:
        check_endpoint_limit(actor, endpoint)
    if state.enabled or state.disabled_reason != URL_CHANGED:
        audit.record(actor, "webhook.disabled", endpoint, details={"reason": URL_CHANGED.value}, now=now)
    return {"enabled": False, "disabled_reason": URL_CHANGED, "disabled_at": state.disabled_at or now}


def _extract_host(url: str) -> str:
    return url.partition("://")[2].partition("/")[0].partition("?")[0].lower()


POLICY_FIELDS = frozenset({"policy", "policy_overrides"})
# The fields `headers` and `authentication`. On a host that several customers share, a credential can select
# the account that receives an event. Changing these fields therefore needs the same permissions as changing
# the URL.
RECIPIENT_FIELDS = frozenset({"headers", "authentication"})
# Changing these fields can allow waiting deliveries to be sent.
ADMISSION_FIELDS = POLICY_FIELDS | {"max_in_flight", "rate_limit", "batch"}


class UrlChange(NamedTuple):
    """A new URL and its parsed form."""

    url: str
    target: Target


class UpdateResult(NamedTuple):
    """An updated endpoint. `warnings` describes likely mistakes in the fields of the request."""

    endpoint: Endpoint
    warnings: Sequence[str]
    cancellation: Cancellation


def update_endpoint(
    actor: Actor, endpoint: Endpoint, changes: Mapping[str, Any], *, check: Check | None = None
) -> UpdateResult:
    """Apply `changes`, whose keys are names in FIELDS, to an endpoint.

    `headers` replaces the whole list, but a secret header without a value keeps its stored value. If the
    URL's origin changes, secret headers and credentials must be supplied again. If deliveries are pending,
    the URL can be changed only with `retarget_pending`, which sends them to the new URL. If URL_CHANGE is
    `disable`, a new URL disables the endpoint until a test succeeds.

    A value that has not changed stays valid, even if its host no longer resolves or its time has passed.

    Narrowing the subscription cancels the pending deliveries that no longer match it.

    A new `ordering` applies to events that are fanned out from now on. A policy change closes the circuit
    breaker.

    Args:
        check: Called first with the locked endpoint and state. It can raise an exception to abort.

    Raises:
        InvalidRequest: A field is invalid, or there is no field to change.
        Conflict: Pending deliveries prevent the change (`deliveries_pending`). Either the URL changes without
            `retarget_pending`, or a partner changes the URL, headers or authentication while some pending
            deliveries are for events from before the tenant joined that partner.
        NotFound: The endpoint is deleted or outside the actor's scope.
        PermissionDenied: The actor lacks `webhooks:manage` or permission to read events that the change
            exposes.
        TooManyRequests: The URL, headers or authentication change while too many slow operations are in
            progress.
    """
    require(actor, WEBHOOKS_MANAGE)
    changes = trim_fields(changes)
    errors = ErrorCollector()
    _check_names(changes, errors)
    if endpoint.pull and changes.get("url") == endpoint.url:
        changes = {name: value for name, value in changes.items() if name != "url"}
    # The DNS lookups can take seconds, so they run before the locks are taken.
    target = _check_url(actor, endpoint, changes["url"], errors) if "url" in changes else None
    errors.check(
        authentication.check_token_url, actor, changes.get(authentication.FIELD), endpoint.authentication
    )
    # Inspecting the pending deliveries is slow, so it also runs before the locks are taken. A delivery can be
    # created between this inspection and the lock, and another request can then unsubscribe from its type.
    # `event_types` includes the patterns that are subscribed now, so that the permission check still covers
    # such a delivery.
    changes_recipient = _changes_recipient(endpoint, changes)
    event_types, has_earlier_events = set[str](), False
    if changes_recipient:
        with limit_query_time(actor, error_field=""):  # The backlog can be very large.
            event_types, has_earlier_events = _inspect_backlog(actor, endpoint)
    with locked_endpoint(actor, endpoint, check) as (current, state):
        previous = copy(current)
        if target is not None or chat.is_current_url(current, changes.get("url")):
            changes = chat.resolve_url_change(current, changes)
        changes = chat.apply_service_change(current, changes)
        url_change = _get_url_change(current, changes, target)
        columns = _clean_changes(current, changes, url_change, errors)
        if url_change is not None or columns.keys() & RECIPIENT_FIELDS:
            if not changes_recipient:  # Another request changed the endpoint after it was read.
                event_types, has_earlier_events = _inspect_backlog(actor, current)
            require_event_access(actor, {*event_types, *current.events, *columns.get("events", ())})
            if has_earlier_events:
                raise build_earlier_events_error()
        elif exposed_patterns := _find_exposed_patterns(current, columns):
            require_event_access(actor, exposed_patterns)
        retarget_pending = bool(changes.get("retarget_pending"))
        _apply_changes(
            actor, current, state, columns, url_change=url_change, retarget_pending=retarget_pending
        )
        _stop_awaiting_receipts(current, columns)
        is_narrower = is_narrowing(vars(previous), columns)
        cancellation = apply_narrowing(actor, current, state) if is_narrower else Cancellation()
        # Changing `expires_at` enables an expired endpoint, unless the request also sets `enabled` to false.
        is_renewed = "expires_at" in columns and state.disabled_reason == EXPIRED
        if "enabled" in changes or is_renewed:
            current = (
                enable(actor, current) if changes.get("enabled", is_renewed) else disable(actor, current)
            )
        if url_change is not None:
            # The backoff from failures at the old URL does not apply to the new one.
            make_retries_due(actor, current)
    chat.mask_attempt_urls(current, previous.url)
    warnings = advice.collect_update_warnings(current, changes)
    warnings += versions.get_request_warnings(changes, current, previous)
    return UpdateResult(current, [*warnings, *advice.get_override_warnings(previous, current)], cancellation)


def _check_url(actor: Actor, endpoint: Endpoint, url: Any, errors: ErrorCollector) -> Target | None:
    """Return the URL's target, or None if it is not allowed. Only a new URL is looked up or gets an error."""
    if endpoint.pull:
        raise InvalidRequest([("url", "cannot be set for a pull endpoint; register another endpoint")])
    if url != endpoint.url:
        # Check the permission before the URL, because the DNS lookup reveals which host names exist.
        require_django_permissions(actor, {VIEW_EVENT})
    if chat.is_current_url(endpoint, url):
        # The target is needed if another request changes the URL before this one has the lock.
        return parse_stored_url(url)
    return errors.check(validate_url, actor, url)


def _stop_awaiting_receipts(endpoint: Endpoint, columns: Mapping[str, Any]) -> None:
    """If receipts are being turned off, mark the attempts that still await a receipt as failed.

    The next retry normally does this, but only while the endpoint uses receipts.
    """
    if columns.get("receipts") is not False:
        return
    attempts = Attempt.objects.filter(delivery__in=select_pending(endpoint.pk).filter(attempts__gt=0))
    attempts.filter(status=Attempt.Status.AWAITING_RECEIPT).update(status=Attempt.Status.FAILED)


def _clean_changes(
    endpoint: Endpoint, changes: Mapping[str, Any], url_change: UrlChange | None, errors: ErrorCollector
) -> dict[str, Any]:
    """Return the column values that differ from the stored ones. Raise InvalidRequest if any are invalid."""
    if url_change is not None and _adds_origin(endpoint, url_change.target):
        check_headers_resubmitted(changes, endpoint.headers, errors)
        errors.check(authentication.check_credentials_resubmitted, changes, endpoint.authentication)
    columns = clean_fields(_omit_unchanged_expiry(endpoint, changes), endpoint, errors)
    errors.raise_if_any()
    _check_consistency(endpoint, columns, url_change.url if url_change else endpoint.url, errors)
    return _select_changed(endpoint, columns)


def _omit_unchanged_expiry(endpoint: Endpoint, changes: Mapping[str, Any]) -> Mapping[str, Any]:
    """Omit `expires_at` if it is the stored time, which may have passed. The REST API shows milliseconds."""
    stored = endpoint.expires_at
    if stored and changes.get("expires_at") in (stored, datetime.fromisoformat(format_timestamp(stored))):
        return {name: value for name, value in changes.items() if name != "expires_at"}
    return changes


def _select_changed(endpoint: Endpoint, columns: Mapping[str, Any]) -> dict[str, Any]:
    # A malformed stored value is always rewritten. Filters are also compared as text, because `True == 1` in
    # Python.
    return {
        name: value
        for name, value in columns.items()
        if value != getattr(endpoint, name)
        or name in endpoint.malformed_fields
        or name == versions.FIELD  # It has only changes, which can undo those of `api_version`.
        or (name == "filter" and format_filter(value) != format_filter(endpoint.filter))
    }


def _check_consistency(
    endpoint: Endpoint, columns: Mapping[str, Any], url: str, errors: ErrorCollector
) -> None:
    """Raise InvalidRequest for values that conflict with the endpoint's other settings."""
    errors.check(
        authentication.check_login_supported, url, columns.get(authentication.FIELD, endpoint.authentication)
    )
    errors.check(check_personal_fields, _select_changed(endpoint, columns), endpoint)
    if endpoint.pull:
        check_pull_options(columns, errors)
    else:
        errors.check(check_batch, columns, endpoint, url)
    if columns.get("receipts"):
        errors.check(partial(check_receipts, enabled=True), get_current_schemes(endpoint.secrets.all()))
        if any(is_placeholder(endpoint, key) for key in endpoint.secrets.filter(expires_at=None)):
            errors.add("receipts", "requires a secret; rotate the endpoint's secret to create one")
    if columns.get("external_id") != endpoint.external_id:
        errors.check(reserve_external_id, endpoint, columns.get("external_id"))
    errors.raise_if_any()


def _changes_recipient(endpoint: Endpoint, changes: Mapping[str, Any]) -> bool:
    """Return whether the URL, headers or authentication change, so events could reach another recipient."""
    headers, credentials = changes.get("headers", endpoint.headers), endpoint.authentication
    # A client can send back the redacted values that it has read, which is not a change.
    is_same = headers in (endpoint.headers, redact_headers(endpoint.headers))
    is_same = is_same and changes.get(authentication.FIELD, credentials) in (
        credentials,
        authentication.redact_authentication(credentials),
    )
    return changes.get("url", endpoint.url) != endpoint.url or not is_same


def _inspect_backlog(actor: Actor, endpoint: Endpoint) -> tuple[set[str], bool]:
    """Return the event types that a new recipient could read, and whether the change would block events.

    The types are the subscribed patterns, plus the types of pending deliveries that the actor may not read.
    The second value is the result of `would_block_earlier_events()`.
    """
    event_types = {*endpoint.events, *find_forbidden_pending_types(actor, endpoint)}
    return event_types, would_block_earlier_events(actor, endpoint)


def _get_url_change(
    endpoint: Endpoint, changes: Mapping[str, Any], target: Target | None
) -> UrlChange | None:
    is_new = target is not None and changes["url"] != endpoint.url
    return UrlChange(changes["url"], target) if is_new and target else None


def _adds_origin(endpoint: Endpoint, target: Target) -> bool:
    """Return whether the new URL has an origin that the stored credentials were not entered for."""
    current_target = parse_stored_url(endpoint.url)
    return current_target is None or not target.origins <= current_target.origins


def _find_exposed_patterns(endpoint: Endpoint, columns: Mapping[str, Any]) -> Collection[str]:
    """Return the event patterns for which the change exposes additional events or data."""
    events = columns.get("events", endpoint.events)
    if columns.keys() & {"payload_mode", "fields", "acknowledged_fields"} or columns.get("dead_letter_to"):
        return events  # type: ignore[no-any-return]
    # Even a narrower payload filter reveals data, because the user can see which events match it.
    if "filter" in columns:
        return events  # type: ignore[no-any-return]
    for name in columns.keys() & {"identity_ids", "channels"}:
        if admits_more(columns[name], getattr(endpoint, name)):
            return events  # type: ignore[no-any-return]
    return find_uncovered_patterns(endpoint.events, events)


def _apply_changes(
    actor: Actor,
    endpoint: Endpoint,
    state: EndpointState,
    columns: dict[str, Any],
    *,
    url_change: UrlChange | None,
    retarget_pending: bool,
) -> None:
    now = transactions.db_now()
    details = build_audit_details(columns)
    previous_minimum = endpoint.min_in_flight
    if columns.keys() & POLICY_FIELDS and state.breaker != EndpointState.Breaker.CLOSED:
        start_generation(actor, endpoint, state, CLOSED_BREAKER, cause="policy_changed", now=now)
    if columns.keys() & ADMISSION_FIELDS:
        change_state(state, {})  # Make a worker poll the endpoint.
    if is_widening(vars(endpoint), columns):
        change_state(state, {"widened_at": now})
    partner_id = get_configuring_partner_id(actor, endpoint.tenant_id)
    if partner_id is not None and (url_change is not None or columns.keys() & RECIPIENT_FIELDS):
        # Record the partner that configures the endpoint. A later change by the tenant or the operator does
        # not clear the value, because the partner may still know a header or the secret.
        columns["chosen_by_partner"] = partner_id
    if url_change is not None:
        columns["url"] = url_change.url
        columns["kind"] = get_destination_type(columns["url"])
        details["fields"] = sorted([*details["fields"], "url"])
        details["host"] = retarget(
            actor, endpoint, state, url_change.url, retarget_pending=retarget_pending, now=now
        )
    if url_change is not None or ("format" in columns and not endpoint.sealed_url):
        url, format_name = columns.get("url", endpoint.url), columns.get("format", endpoint.format)
        columns |= chat.build_url_columns(endpoint.public_id, url, format_name)
    if columns:
        change_endpoint(endpoint, now, apply_format_history(columns, endpoint, since=now.timestamp()))
        audit.record(actor, "webhook.updated", endpoint, details=details, now=now)
    if columns.keys() & {"url", "min_in_flight"}:
        restart_concurrency(endpoint, state, previous_minimum=previous_minimum)
    if "debounce" in columns:
        apply_debounce_change(endpoint, now)


def _check_names(changes: Mapping[str, Any], errors: ErrorCollector) -> None:
    for name, value in changes.items():
        if name not in FIELDS:
            errors.add(str(name), "is not an endpoint field")
        elif FIELDS[name].update_error:
            errors.add(name, FIELDS[name].update_error)
        elif name in ("enabled", "retarget_pending") and not isinstance(value, bool):
            errors.add(name, "must be true or false")
    if not changes.keys() - {"retarget_pending"}:
        errors.add("", "must name at least one field to change")
