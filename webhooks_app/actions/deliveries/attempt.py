"""Resend: one attempt of one delivery, at once and beside its schedule."""

from dataclasses import replace
from typing import Any

from django.db import transaction

from ... import conf
from ...core.formats import Event
from ...db import transactions
from ...destinations import batches
from ...destinations.base import Message, Sent
from ...destinations.config import EndpointConfig, load_configs
from ...destinations.payload import content_of
from ...event_types import known_type
from ...exceptions import ActionError, Conflict, InvalidRequest, NotFound
from ...ids import new_id, new_token
from ...models import Attempt, Delivery, Endpoint, EndpointState
from ...pipeline import manual
from ...pipeline.manual import LONGEST_WAIT
from ...pipeline.operational_events import own_body
from ...pipeline.record.attempts import BEGINNING
from ...tenancy import check_not_suspended
from ..access import audit
from ..access.actor import WEBHOOKS_MANAGE, WEBHOOKS_REPLAY, Actor, require
from ..access.quotas import check_room, waiting
from ..access.visible import get_delivery, get_endpoint, not_found, require_for_events
from ..endpoints import proof
from ..endpoints.change import check_enabled
from ..endpoints.update import confirm, update_endpoint
from .cancel import in_flight
from .eligible import Eligible, asking_partner, is_bare


def resend(actor: Actor, delivery: Delivery) -> Attempt:
    """Send the delivery once, now, and return the attempt, whatever came of it.

    A success ends an open delivery as delivered, the consumer's `abort-message` as failed. Any other failure
    changes nothing: an open one keeps its place in the schedule, for which the attempt does not count, and an
    ended one the end it had. Neither pauses, breakers nor limits hold it. Waits up to the policy's total
    timeout, at most 10 s, so call it outside of a transaction.

    Raises:
        Conflict: `delivery_in_flight` while a request of it runs; `webhook_disabled`; `tenant_suspended`;
            `not_subscribed`; `event_unavailable` when the event is expired, past its retention or erased.
        NotFound: `delivery_not_found`.
        PermissionDenied: without `webhooks:replay`, or what a sensitive event type takes besides.
        QuotaExceeded: the caller's keys have written far too much; nothing was sent.
        TooManyRequests: too many tests and resends wait for receivers that hang.
        ActionError: `unavailable`, when its body cannot be read or no connection be opened at the moment.
    """
    require(actor, WEBHOOKS_REPLAY)
    alias = conf.current().DATABASE
    row = get_delivery(actor, delivery.public_id)
    require_for_events(actor, [row.event.type])
    _check(alias, actor, row)
    check_room(actor)
    try:
        with waiting(actor, manual.LONGEST_WAIT):
            made = manual.send_now(alias, row.pk)
    except manual.InFlightError:
        raise in_flight() from None
    except manual.GoneError:
        raise NotFound("there is no such delivery", code="delivery_not_found") from None
    if made.attempt_id is None:
        raise ActionError("the delivery cannot be sent at the moment", code="unavailable")
    attempt = Attempt.objects.using(alias).select_related("delivery").get(pk=made.attempt_id)
    with transaction.atomic(using=alias):
        details = {"delivery": row.public_id, "attempt": attempt.public_id, "status": attempt.status}
        audit.record(actor, "delivery.resent", row.endpoint, details={**details, "error": attempt.error})
    return attempt


def _check(alias: str, actor: Actor, row: Delivery) -> None:
    endpoint = get_endpoint(actor, row.endpoint.public_id)
    check_not_suspended(alias, endpoint)
    check_enabled(endpoint.state)
    now, partner_id = transactions.db_now(alias), asking_partner(actor)
    event, eligible = row.event, Eligible(alias, endpoint, now, partner_id=partner_id)
    if not eligible.wants(event):
        # Its URL may be another since, chosen by somebody who may not read such events.
        raise Conflict(
            "the webhook no longer subscribes to the event",
            code="not_subscribed",
            fix="Add the event type to the webhook's events, then retry the request.",
        )
    if is_bare(event) or not eligible.is_alive(event):
        raise Conflict(
            "the event is expired, past its retention or erased",
            code="event_unavailable",
            fix="This event can no longer be sent.",
        )


EVENT_TYPE = "webhook.test"
DATA = {"message": "hello"}


def send_test(
    actor: Actor, endpoint: Endpoint, *, event_type: str | None = None, forged: bool = False
) -> Attempt:
    """Send one `webhook.test` event and return the attempt, whatever came of it.

    With `event_type` it is the example of a registered type instead. A forged one is signed with keys that
    the receiver does not know: one that checks signatures refuses it, and a success means nothing.

    Works on disabled and paused endpoints. Never retried, fanned out or replayed; health, schedule, breaker
    and window stay as they are; people are told after a success that it works again, until an event fails.
    Only an endpoint whose URL has to prove itself (disabled as `url_changed` or `unverified`) is enabled by a
    success, for which it also has to answer as URL_PROOF asks. Waits up to the policy's total timeout, at
    most 10 s, so call it outside of a transaction.

    Raises:
        Conflict: `tenant_suspended`.
        InvalidRequest: naming `event_type`, which is not registered.
        NotFound: deleted, or not the actor's.
        PermissionDenied: without `webhooks:replay`; where a success turns it on, without `webhooks:manage`.
        QuotaExceeded: the caller's keys have written far too much; nothing was sent.
        TooManyRequests: too many tests and resends wait for receivers that hang.
    """
    require(actor, WEBHOOKS_REPLAY)
    alias = conf.current().DATABASE
    fresh = get_endpoint(actor, endpoint.public_id)
    if proof.is_unproven(fresh.state):
        require(actor, WEBHOOKS_MANAGE)
    example = known_type(event_type) if event_type is not None else None
    if event_type is not None and example is None:
        raise InvalidRequest([("event_type", "is not a registered event type")])
    check_not_suspended(alias, fresh)
    config = load_configs(alias, [fresh.pk]).get(fresh.pk)
    if config is None:
        raise not_found("webhook_not_found")
    now = transactions.db_now(alias)
    trigger = Attempt.Trigger.FORGED if forged else Attempt.Trigger.TEST
    attempt = Attempt(id=new_token(), endpoint=fresh, number=1, trigger=trigger, created_at=now)
    is_plain = example is None and not forged
    # A broker proves its address by storing the event under its owner's login.
    asks_back = is_plain and config.is_http
    challenge = proof.new_challenge() if asks_back and proof.has_to_prove(fresh.state, "challenge") else ""
    event = (EVENT_TYPE, DATA) if example is None else (example.name, example.example or {})
    if challenge:
        event = proof.EVENT_TYPE, {"challenge": challenge}
    message = _message(fresh, config, attempt, event)
    check_room(actor)
    with waiting(actor, LONGEST_WAIT):
        kept, config = config.policy.reply_bytes, config.within(LONGEST_WAIT)
        config = proof.listening(config) if challenge else config
        asks = is_plain and config.is_http and proof.has_to_prove(fresh.state, "handshake")
        consent = proof.ask_consent(config) if asks else None
        is_refused = consent is not None and not consent.result.ok
        sent = (
            Sent(consent.result)
            if consent and is_refused
            else batches.send(config.forged() if forged else config, message)
        )
    if challenge:
        sent = replace(
            sent, result=proof.answered(sent.result, challenge, event_id=message.event_id, kept=kept)
        )
    _note(attempt, config, message, sent)
    is_success = not attempt.error and not forged
    with transaction.atomic(using=alias):
        attempt.save(using=alias, force_insert=True)
        if is_success:
            tested = EndpointState.objects.using(alias).filter(pk=fresh.pk, endpoint__url=config.url)
            tested.update(tested_at=now)
        details = {
            "attempt": attempt.public_id,
            "trigger": trigger,
            "status": attempt.status,
            "error": attempt.error,
        }
        audit.record(actor, "webhook.tested", fresh, details=details)
    if is_success:
        if consent is not None and consent.rate_limit and fresh.rate_limit is None:
            update_endpoint(actor, fresh, {"rate_limit": consent.rate_limit})
        confirm(actor, fresh, config.url, attempt=attempt.public_id)
    return attempt


def _message(endpoint: Endpoint, config: EndpointConfig, attempt: Attempt, told: tuple[str, Any]) -> Message:
    """Make a message of an event that nobody has emitted; `told` is its type and data."""
    event_id, (event_type, data), now = new_id("evt"), told, attempt.created_at
    body = own_body(event_id, event_type, data, tenant_id=endpoint.tenant_id, at=now)
    event, shape = Event(body, environment=endpoint.environment), config.shape_at(now.timestamp())
    content = content_of(event_type, event, shape, {})
    return Message(event_id, event_type, content, attempt.public_id, 1, int(now.timestamp()))


def _note(attempt: Attempt, config: EndpointConfig, message: Message, sent: Sent) -> None:
    result = sent.result
    attempt.event_id, attempt.event_type = message.event_id, message.event_type
    attempt.status = Attempt.Status.SUCCEEDED if result.ok else Attempt.Status.FAILED
    attempt.error, attempt.detail = result.error, result.detail
    attempt.http_status, attempt.duration_ms = result.http_status, result.duration_ms
    attempt.url, attempt.target_ip = config.shown_url, result.target_ip
    attempt.body_sha256, attempt.signature = sent.body_sha256, sent.signature
    attempt.reply_headers, attempt.reply_body = list(result.headers), result.body[:BEGINNING]
