"""Write log messages and send signals after a pipeline transaction has committed."""

import logging
from collections import Counter
from collections.abc import Collection, Iterable
from datetime import datetime

from django.db import DatabaseError, InterfaceError
from django.dispatch import Signal

from ...conf import current
from ...core.errors.credentials import OUTAGE_ERRORS
from ...models import Attempt, Delivery, Endpoint, Event
from ...runtime.logs import LogLimiter
from ...signals import (
    attempt_recorded,
    breaker_changed,
    delivery_ended,
    endpoint_disabled,
    endpoint_recovered,
    endpoint_warned,
)
from ..record.endpoints import Recorded
from ..record.outcomes import EvaluatedAttempt
from ..work import FailedDelivery, HealthChange, Lease
from . import tracing
from .operational_events import MAX_INDIVIDUAL_REPORTS

logger = logging.getLogger("webhooks_app.deliveries")
_log_limiter = LogLimiter()


def report_recorded(result: Recorded, now: datetime) -> None:
    """Report the attempts, failed deliveries and health changes that were recorded."""
    _log_undecryptable_secrets(result.attempts)
    if attempt_recorded.has_listeners(Attempt):
        public_ids = _get_public_endpoint_ids({each.delivery.endpoint_id for each in result.attempts})
        for each in result.attempts:
            _send_attempt_signal(each, public_ids.get(each.delivery.endpoint_id, ""))
    report_failed_deliveries(result.failed, now)
    report_health_changes(result.changes)


def report_lease(lease: Lease) -> None:
    """Report the failed deliveries and health changes of a committed lease."""
    report_failed_deliveries(lease.failed, lease.claimed_at)
    report_health_changes(lease.changes)


def _send_attempt_signal(attempt: EvaluatedAttempt, endpoint_id: str) -> None:
    payload = attempt.send_result.payload
    attempt_recorded.send_robust(
        sender=Attempt,
        endpoint_id=endpoint_id,
        event_id=payload.event_id if payload else "",
        event_type=payload.type if payload else "",
        number=attempt.delivery.number,
        status=attempt.outcome.attempt_status,
        error=attempt.outcome.error,
        http_status=attempt.result.http_status,
        duration_ms=attempt.result.duration_ms,
    )


def _log_undecryptable_secrets(attempts: Iterable[EvaluatedAttempt]) -> None:
    """Log the endpoints whose secrets cannot be decrypted, at most once a minute.

    Nothing can be sent to such an endpoint until an operator fixes the keys.
    """
    endpoint_ids = {
        each.delivery.endpoint_id
        for each in attempts
        if each.outcome.error == "secret_unavailable" and each.result.detail not in OUTAGE_ERRORS
    }
    if endpoint_ids and _log_limiter.allow():
        public_ids = ", ".join(sorted(_get_public_endpoint_ids(endpoint_ids).values())[:10])
        logger.error("No master key can decrypt the secrets of webhook %s. Run webhooks_doctor.", public_ids)


def report_health_changes(changes: Collection[HealthChange]) -> None:
    """Log each change of an endpoint's health and send its signal."""
    public_ids = _get_public_endpoint_ids({each.endpoint_id for each in changes}) if changes else {}
    for each in changes:
        public_id = public_ids.get(each.endpoint_id, "")
        logger.log(_LEVELS.get(each.kind, logging.WARNING), _LOG_MESSAGES[each.kind], public_id, each.reason)
        signal, values = _SIGNALS[each.kind]
        signal.send_robust(sender=Endpoint, endpoint_id=public_id, reason=each.reason, **values)


_LEVELS = dict.fromkeys(
    ("webhook.recovered", "webhook.breaker_half_opened", "webhook.breaker_closed"), logging.INFO
)
_LOG_MESSAGES = {
    "webhook.disabled": "Webhook %s was disabled: %s",
    "webhook.warned": "Webhook %s is unhealthy: %s",
    "webhook.recovered": "Webhook %s has recovered: %s",
    "webhook.breaker_opened": "The circuit breaker of webhook %s opened (%s). Its deliveries are on hold.",
    "webhook.breaker_half_opened": "The circuit breaker of webhook %s is half-open. It opened because of %s.",
    "webhook.breaker_closed": (
        "The circuit breaker of webhook %s closed, and deliveries resume. It had opened because of %s."
    ),
}
_SIGNALS: dict[str, tuple[Signal, dict[str, str]]] = {
    "webhook.disabled": (endpoint_disabled, {}),
    "webhook.warned": (endpoint_warned, {}),
    "webhook.recovered": (endpoint_recovered, {}),
    "webhook.breaker_opened": (breaker_changed, {"state": "open"}),
    "webhook.breaker_half_opened": (breaker_changed, {"state": "half_open"}),
    "webhook.breaker_closed": (breaker_changed, {"state": "closed"}),
}


def report_failed_deliveries(deliveries: Collection[FailedDelivery], now: datetime) -> None:
    """Log failed deliveries, without URL or payload, and send a signal for each delivery.

    If many deliveries to one endpoint fail for the same reason, only the first few and a count are logged.
    """
    if not deliveries:
        return
    public_endpoint_ids = _get_public_endpoint_ids({each.endpoint_id for each in deliveries})
    public_event_ids = _get_public_event_ids({each.event_id for each in deliveries})
    if current().TRACING:
        tracing.trace_failures(deliveries, public_endpoint_ids, public_event_ids, now)
    totals = Counter((each.endpoint_id, each.state, each.error) for each in deliveries)
    seen_counts: Counter[tuple[int, str, str]] = Counter()
    for each in deliveries:
        endpoint_id, event_id = (
            public_endpoint_ids.get(each.endpoint_id, ""),
            public_event_ids.get(each.event_id, ""),
        )
        failure_key = each.endpoint_id, each.state, each.error
        seen_counts[failure_key] += 1
        if seen_counts[failure_key] <= MAX_INDIVIDUAL_REPORTS:
            logger.warning(
                "Delivery %s of event %s to webhook %s ended as %s after %d attempts: %s (event is %d s old)",
                each.public_id,
                event_id,
                endpoint_id,
                each.state,
                each.attempts,
                each.error or "none",
                now.timestamp() - each.occurred,
            )
        elif seen_counts[failure_key] == totals[failure_key]:
            omitted = totals[failure_key] - MAX_INDIVIDUAL_REPORTS
            logger.warning(
                "%d more deliveries to webhook %s ended the same way (%s).", omitted, endpoint_id, each.state
            )
        delivery_ended.send_robust(
            sender=Delivery,
            endpoint_id=endpoint_id,
            event_id=event_id,
            state=each.state,
            error=each.error,
            attempts=each.attempts,
        )


def _get_public_endpoint_ids(keys: Collection[int]) -> dict[int, str]:
    return _get_public_ids(Endpoint, keys)


def _get_public_event_ids(keys: Collection[int]) -> dict[int, str]:
    return _get_public_ids(Event, keys)


def _get_public_ids(model: type[Endpoint] | type[Event], keys: Collection[int]) -> dict[int, str]:
    """Return public IDs by primary key. If the database is unavailable, use the primary keys as IDs."""
    try:
        rows = model._default_manager.filter(pk__in=keys)
        return dict(rows.values_list("pk", "public_id"))
    except DatabaseError, InterfaceError:
        return {key: str(key) for key in keys}
