"""Send a request immediately, outside the retry schedule: manual resends and test events."""

from dataclasses import replace
from typing import Any

from django.db import transaction

from ... import conf
from ...core.chat.urls import detect_chat_format
from ...core.extensions import ExtensionError
from ...core.formats import Content
from ...core.formats.chat import CHAT_FORMATS
from ...core.pull import QUEUED
from ...core.retries.decide import is_render_error
from ...core.states import AttemptResult
from ...db import transactions
from ...db.sending_pause import check_sending_not_paused
from ...db.tenancy import check_not_suspended
from ...destinations import batches
from ...destinations.base import Message, SentRequest
from ...destinations.config import EndpointConfig, load_configs
from ...destinations.payload import render_content
from ...event_types import EventType, get_event_type
from ...event_types.published import find_valid_example
from ...exceptions import ActionError, Conflict, InvalidRequest, NotFound
from ...models import Attempt, Delivery, Endpoint, EndpointState
from ...net.local_faults import has_green_sockets
from ...pipeline.record.attempts import TRUNCATED_BODY_BYTES
from ...pipeline.reporting.operational_events import build_operational_body
from ...pipeline.sending import manual
from ...pipeline.sending.manual import MAX_MANUAL_TIMEOUT_SECONDS
from ...runtime.ids import new_id, new_lease_token
from ..access import audit
from ..access.actor import WEBHOOKS_MANAGE, WEBHOOKS_REPLAY, Actor, require
from ..access.quotas import check_quota, limit_slow_operation
from ..access.visible import get_delivery, get_endpoint, not_found, require_event_type_permissions
from ..endpoints import url_verification, versions
from ..endpoints.change import check_enabled
from ..endpoints.fields import ErrorCollector
from ..endpoints.update import confirm_url, update_endpoint
from .cancel import build_in_flight_error
from .eligible import EligibleEvents, get_partner_id, is_payload_removed
from .examples import build_test_event, select_version
from .pull import queue_test_event

# Each tenant or partner has a wait budget, which limits how long its API requests can wait for receivers (see
# `access/quotas.py`). A test or resend reserves this many seconds of that budget. If the request takes
# longer, the extra time is charged when it ends.
RESERVED_SECONDS = 10.0


def resend(actor: Actor, delivery: Delivery) -> Attempt:
    """Send the delivery once and return the attempt, whether or not it succeeded.

    If the attempt succeeds, a pending delivery is marked as delivered. If the receiver responds with the
    header `webhook-delivery: abort-message` to stop the retries, a pending delivery ends as
    `failed_permanent`. Any other failure leaves the delivery's state and retry schedule unchanged. The
    endpoint's pause, circuit breakers and delivery rate limits do not apply.

    The call blocks for up to the policy's total timeout, at most a minute. Call it outside a transaction.

    Raises:
        Conflict: The code is `delivery_in_flight`, `webhook_disabled`, `tenant_suspended`, `not_subscribed`,
            `event_delayed` or, for an event that is expired, canceled, past its retention or erased,
            `event_unavailable`. It is `pull_endpoint` if the endpoint has no URL, `sending_paused` while all
            sending is paused, and `unsupported_server` under gevent or eventlet.
        NotFound: The delivery does not exist or is outside the actor's scope.
        PermissionDenied: The actor lacks `webhooks:replay` or a sensitive event type's permission.
        QuotaExceeded: The storage quota is used up. Nothing was sent.
        TooManyRequests: Too many tests and resends are waiting for slow receivers.
        ActionError: The body cannot be read or no connection can be opened right now (`unavailable`).
    """
    require(actor, WEBHOOKS_REPLAY)
    row = get_delivery(actor, delivery.public_id)
    require_event_type_permissions(actor, [row.event.type])
    if row.endpoint.pull:
        raise Conflict(
            "a pull endpoint has no URL to send to",
            code="pull_endpoint",
            fix="Replay the event, so that the next pull returns it.",
        )
    check_not_suspended(row.endpoint)
    check_enabled(row.endpoint.state)
    check_event_sendable(actor, row)
    _check_server_can_send()
    conf.require_valid()  # Like a worker, `send_now()` would record the error as a failed attempt.
    check_quota(actor)
    try:
        with limit_slow_operation(actor, RESERVED_SECONDS):
            outcome = manual.send_now(row.pk)
    except manual.InFlightError:
        raise build_in_flight_error() from None
    except manual.GoneError:
        raise NotFound("there is no such delivery", code="delivery_not_found") from None
    if outcome.attempt_id is None:
        raise ActionError("the delivery cannot be sent at the moment", code="unavailable")
    attempt = Attempt.objects.select_related("delivery").get(pk=outcome.attempt_id)
    with transaction.atomic(using=conf.current().DATABASE):
        if attempt.error and not _is_unrendered(attempt):
            resent = EndpointState.objects.filter(pk=row.endpoint_id, endpoint__url=row.endpoint.url)
            resent.update(test_failed_at=attempt.created_at)
        details = {"delivery": row.public_id, "attempt": attempt.public_id, "status": attempt.status}
        audit.record(actor, "delivery.resent", row.endpoint, details={**details, "error": attempt.error})
    return attempt


def _is_unrendered(attempt: Attempt) -> bool:
    """Return whether the request could not be built, which says nothing about the receiver."""
    return is_render_error(AttemptResult(error=attempt.error, detail=attempt.detail))


def _check_server_can_send() -> None:
    check_sending_not_paused()
    if has_green_sockets():
        raise Conflict(
            "test events and resends are not available, because this server runs under gevent or eventlet",
            code="unsupported_server",
            fix="Ask the operator to serve this request from a threaded process.",
        )


def is_gap_notice(row: Delivery) -> bool:
    """Return whether the delivery tells a Model Context Protocol (MCP) client that it has missed events.

    A gap notice is the only event that is delivered to the endpoint that the event is about.
    """
    return row.event.about_endpoint_id == row.endpoint_id


def check_event_sendable(actor: Actor, row: Delivery) -> None:
    """Raise Conflict unless the delivery's event can be sent to its endpoint again."""
    if is_gap_notice(row):
        raise Conflict(
            "an MCP `gap` notification, which reports missed events, cannot be sent again",
            code="not_subscribed",
            fix="Resend the missed event instead.",
        )
    endpoint = row.endpoint
    now, partner_id = transactions.db_now(), get_partner_id(actor)
    event, eligible = row.event, EligibleEvents(endpoint, now, partner_id=partner_id)
    if not eligible.matches(event):
        # Do not resend. Since the endpoint unsubscribed, a user without access to this event type may have
        # changed the endpoint's URL. That user would then receive the payload.
        raise Conflict(
            "the endpoint no longer subscribes to the event",
            code="not_subscribed",
            fix="Change the endpoint's events or filters to include this event, then retry the request.",
        )
    if is_payload_removed(event) or not eligible.is_available(event):
        raise Conflict(
            "the event is canceled"
            if event.cancelled_at
            else "the event is expired, past its retention or erased",
            code="event_unavailable",
            fix="This event can no longer be sent.",
        )
    if event.deliver_at is not None and event.deliver_at > now:
        raise Conflict(
            "the event is scheduled for a later time",
            code="event_delayed",
            fix="Wait until the event's `deliver_at`.",
        )


TEST_EVENT_TYPE = "webhook.test"
TEST_EVENT_DATA = {"message": "hello"}
# JSON encoders spell these values in different ways. As with real events, the signature is therefore invalid
# for a receiver that parses the body and encodes it again. The text fits in a Latin-1 database.
REALISTIC_TEST_DATA = {**TEST_EVENT_DATA, "text": "café & tea, 1/2 cup", "numbers": [1.0, 1e-07]}


def send_test(
    actor: Actor,
    endpoint: Endpoint,
    *,
    event_type: str | None = None,
    version: int | None = None,
    forged: bool = False,
    is_realistic: bool = False,
) -> Attempt:
    """Send one `webhook.test` event and return the attempt, whether or not it succeeded.

    Test events can be sent to disabled and paused endpoints. They are never retried, fanned out or replayed,
    and do not affect failure counts, the retry schedule, the circuit breaker or the concurrency limit. A
    successful test makes a new endpoint count as working, but not one whose real events have failed. If the
    endpoint was disabled with the reason `url_changed` or `unverified`, a successful test enables it. If the
    URL_PROOF setting selects a URL verification method, the test of such an endpoint succeeds only if the
    receiver passes that verification, and an example does not enable it. See `url_verification`.

    An HTTP request has the header `webhook-test: true`.

    At a pull endpoint, the event is queued like any other, and the attempt only records that.

    The call blocks for up to the policy's total timeout, at most a minute. Call it outside a transaction.

    Args:
        event_type: A registered event type whose example is sent instead.
        version: The version in which to send the example. If the endpoint receives another version, the
            result does not count as its latest test.
        forged: Sign with keys that the receiver does not know, to check that the receiver rejects the
            request. A 2xx response to such a request does not count as a successful test.
        is_realistic: Send `REALISTIC_TEST_DATA` to an HTTP receiver, unless the test can enable the endpoint.

    Raises:
        Conflict: The tenant or partner is suspended (`tenant_suspended`), all sending is paused
            (`sending_paused`), or the process runs under gevent or eventlet (`unsupported_server`).
        InvalidRequest: `event_type` is not registered, has no example that matches its schema, or is not
            available in `version`.
        NotFound: The endpoint is deleted or outside the actor's scope.
        PermissionDenied: The actor lacks `webhooks:replay`, or `webhooks:manage` if the test could enable the
            endpoint.
        QuotaExceeded: The storage quota is used up. Nothing was sent.
        TooManyRequests: Too many tests and resends are waiting for slow receivers.
    """
    require(actor, WEBHOOKS_REPLAY)
    current = get_endpoint(actor, endpoint.public_id)
    if is_unverified := url_verification.is_unverified(current.state):
        require(actor, WEBHOOKS_MANAGE)
    registered_type = _get_tested_type(event_type, version)
    check_not_suspended(current)
    config = load_configs(conf.current().DATABASE, [current.pk]).get(current.pk)
    if config is None:
        raise not_found("webhook_not_found")
    now = transactions.db_now()
    trigger = Attempt.Trigger.FORGED if forged else Attempt.Trigger.TEST
    attempt = Attempt(id=new_lease_token(), endpoint=current, number=1, trigger=trigger, created_at=now)
    is_default_test = registered_type is None and not forged
    if current.pull:
        return _queue_test(actor, attempt, is_default=is_default_test)
    _check_server_can_send()
    # Only ordinary HTTP receivers are asked for a challenge or handshake. A broker URL is verified when the
    # broker accepts the event with the owner's credentials. A chat service cannot respond to a challenge, so
    # a successful test is enough: only a user with access to the chat channel can know the channel's URL.
    is_ordinary_http = config.is_http and not detect_chat_format(config.secret_url)
    can_verify_url = is_default_test and is_ordinary_http
    skips_verification = is_ordinary_http and not is_default_test and conf.current().URL_PROOF != "none"
    standard_challenge = (
        url_verification.new_standard_challenge()
        if can_verify_url and url_verification.needs_verification(current.state, "standard")
        else ""
    )
    challenge = (
        url_verification.new_challenge()
        if can_verify_url and url_verification.needs_verification(current.state, "challenge")
        else ""
    )
    # People read a chat message, and a test that enables the endpoint only has to prove its URL.
    is_plain = not can_verify_url or current.format in CHAT_FORMATS or is_unverified
    type_and_data = (
        (TEST_EVENT_TYPE, REALISTIC_TEST_DATA if is_realistic and not is_plain else TEST_EVENT_DATA)
        if registered_type is None
        else (registered_type.name, _get_example(registered_type))
    )
    if challenge or standard_challenge:
        type_and_data = url_verification.EVENT_TYPE, {"challenge": challenge or standard_challenge}
    config, message = _prepare_test(config, attempt, type_and_data, version)
    check_quota(actor)
    with limit_slow_operation(actor, RESERVED_SECONDS):
        max_stored_bytes = config.policy.reply_bytes
        config = config.with_max_timeout(MAX_MANUAL_TIMEOUT_SECONDS)
        config = url_verification.build_challenge_config(config) if challenge else config
        needs_handshake = can_verify_url and url_verification.needs_verification(current.state, "handshake")
        handshake = url_verification.perform_handshake(config) if needs_handshake else None
        is_handshake_rejected = handshake is not None and not handshake.result.ok
        if standard_challenge:
            message = replace(message, challenge=standard_challenge)
            sent = url_verification.send_standard_challenge(current, config, message)
        else:
            # Send the test event unless the handshake failed. `batches.send()` sends a single message.
            sent = (
                SentRequest(handshake.result)
                if handshake and is_handshake_rejected
                else batches.send(config.with_invalid_keys() if forged else config, message)
            )
    if challenge:
        sent = replace(
            sent,
            result=url_verification.check_challenge_response(
                sent.result, challenge, event_id=message.event_id, stored_bytes=max_stored_bytes
            ),
        )
    _populate_attempt(attempt, config, sent)
    _record_test(actor, attempt, config.url, version)
    if not attempt.error and not forged and not skips_verification:
        if handshake is not None and handshake.rate_limit and current.rate_limit is None:
            update_endpoint(actor, current, {"rate_limit": handshake.rate_limit})
        confirm_url(actor, current, config.url, attempt=attempt.public_id)
    return attempt


def _get_tested_type(name: str | None, version: int | None) -> EventType | None:
    """Return the type whose example a test sends, or None for the default test event."""
    if name is None:
        if version is not None:
            raise InvalidRequest([("version", "requires event_type")])
        return None
    definition = get_event_type(name)
    if definition is None:
        raise InvalidRequest([("event_type", "is not a registered event type")])
    if version is not None:
        errors = ErrorCollector()
        errors.check(versions.check_version, "version", definition, version)
        errors.raise_if_any()
    return definition


def _is_trial(attempt: Attempt, version: int | None) -> bool:
    """Return whether a test has sent another version of its type than the endpoint receives."""
    definition = get_event_type(attempt.event_type)
    in_use = definition and definition.get_sent_version(attempt.endpoint.pinned_versions)
    return version not in (None, in_use)


def _record_test(actor: Actor, attempt: Attempt, url: str, version: int | None) -> None:
    """Store a test's attempt. Its result counts only if the endpoint still has this URL."""
    alias = conf.current().DATABASE
    with transaction.atomic(using=alias):
        attempt.save(using=alias, force_insert=True)
        is_forged = attempt.trigger == Attempt.Trigger.FORGED
        if not (is_forged or _is_unrendered(attempt) or _is_trial(attempt, version)):
            state = EndpointState.objects.filter(pk=attempt.endpoint_id, endpoint__url=url)
            if attempt.error:
                state.update(test_failed_at=attempt.created_at)
            else:
                state.update(tested_at=attempt.created_at, test_failed_at=None)
        details = {
            "attempt": attempt.public_id,
            "trigger": attempt.trigger,
            "status": attempt.status,
            "error": attempt.error,
        }
        audit.record(actor, "webhook.tested", attempt.endpoint, details=details)


def _get_example(event_type: EventType) -> Any:
    example = find_valid_example(event_type)
    if example is None:
        raise InvalidRequest([("event_type", "has no example that matches its schema")])
    return example


def _queue_test(actor: Actor, attempt: Attempt, *, is_default: bool) -> Attempt:
    """Queue a test event at a pull endpoint. An example is never stored, because it would look real."""
    endpoint = attempt.endpoint
    if not is_default:
        raise InvalidRequest([("", "a pull endpoint can receive only the default test event")])
    check_enabled(endpoint.state)
    check_quota(actor)
    now = attempt.created_at
    attempt.event_id = new_id("evt")
    attempt.event_type = TEST_EVENT_TYPE
    attempt.status = Attempt.Status.SUCCEEDED
    attempt.detail = QUEUED
    attempt.duration_ms = 0
    body = build_operational_body(
        attempt.event_id, TEST_EVENT_TYPE, TEST_EVENT_DATA, tenant_id=endpoint.tenant_id, at=now
    )
    with transaction.atomic(using=conf.current().DATABASE):
        queue_test_event(endpoint, attempt.event_id, TEST_EVENT_TYPE, body, now=now)
        attempt.save(force_insert=True)
        details = {"attempt": attempt.public_id, "trigger": attempt.trigger, "status": QUEUED, "error": ""}
        audit.record(actor, "webhook.tested", endpoint, details=details)
    return attempt


def render_test_content(
    config: EndpointConfig, attempt: Attempt, data: Any, version: int | None = None
) -> Content:
    """Render a test's event. It is not stored, so pages also call this to show it. Raises ExtensionError."""
    event_type = attempt.event_type
    now = attempt.created_at
    options = select_version(config.format_options_at(now.timestamp()), event_type, version)
    event = build_test_event(attempt.endpoint, options, event_type, data, event_id=attempt.event_id, at=now)
    return render_content(event_type, event, options, {})


def _prepare_test(
    config: EndpointConfig, attempt: Attempt, type_and_data: tuple[str, Any], version: int | None
) -> tuple[EndpointConfig, Message]:
    """Give the attempt its event, which is not stored in the outbox. Return the configuration and message."""
    attempt.event_id = new_id("evt")
    attempt.event_type, data = type_and_data
    try:
        content = render_test_content(config, attempt, data, version)
    except ExtensionError as error:
        config = replace(config, error_code=error.result.error)
        content = Content(b"")
        attempt.detail = error.code
    sent_at = int(attempt.created_at.timestamp())
    message = Message(
        attempt.event_id, attempt.event_type, content, attempt.public_id, 1, sent_at, is_test=True
    )
    return config, message


def _populate_attempt(attempt: Attempt, config: EndpointConfig, sent: SentRequest) -> None:
    result = sent.result
    attempt.status = Attempt.Status.SUCCEEDED if result.ok else Attempt.Status.FAILED
    attempt.error = result.error
    attempt.detail = attempt.detail or result.detail
    attempt.http_status, attempt.duration_ms = result.http_status, result.duration_ms
    attempt.url, attempt.target_ip = config.display_url, result.target_ip
    attempt.body_sha256, attempt.signature = sent.body_sha256, sent.signature
    attempt.request_summary = sent.summary
    if sent.membership is not None:
        attempt.batch_id, attempt.batch_size, attempt.batch_position = sent.membership
    max_body_bytes = None if conf.current().KEEP_ALL_RESPONSES else TRUNCATED_BODY_BYTES
    attempt.reply_headers, attempt.reply_body = list(result.headers), result.body[:max_body_bytes]
