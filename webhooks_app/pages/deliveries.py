"""What became of a delivery, in words: its state, what keeps it, and what came back last."""

from collections.abc import Collection, Mapping

from django.db.models import Q
from django.utils.translation import gettext
from django.utils.translation import gettext_lazy as _

from .. import conf
from ..core.causes import cause_of
from ..core.states import CANCELLED, DEAD, DELIVERED, EXPIRED, PENDING, AttemptResult
from ..models import Attempt, Delivery, EndpointState
from .texts import amount, translated

# How the pill of a delivery looks, by its state, in the order of interest.
LOOKS = {
    "failed": "bad",
    "retrying": "warn",
    "held": "hold",
    "waiting": "new",
    "delivered": "good",
    "cancelled": "off",
}
# What a delivery is called.
STATES = {
    "failed": _("Failed"),
    "retrying": _("Retrying"),
    "held": _("Held"),
    "waiting": _("Waiting"),
    "delivered": _("Delivered"),
    "cancelled": _("Canceled"),
}
# Error codes as people choose them; what they read of one delivery is its cause.
ANSWERS = {
    "status_5xx": _("Server error (5xx)"),
    "status_4xx": _("Client error (4xx)"),
    "status_410": _("Gone (410)"),
    "timeout": _("Timed out"),
    "connect": _("Connection failed"),
    "reset": _("Connection reset"),
    "dns": _("Host name not found"),
    "tls": _("TLS error"),
    "redirect": _("Redirect"),
    "invalid_response": _("Invalid response"),
    "ssrf_blocked": _("URL is not public"),
    "invalid_url": _("Invalid URL"),
    "receipt_missing": _("No receipt"),
    "receipt_mismatch": _("Receipt mismatch"),
    "aborted_by_consumer": _("Event permanently rejected"),
    "payload_too_large": _("Event is too large"),
    "event_unavailable": _("Event is no longer stored"),
    "endpoint_disabled": _("Webhook was disabled"),
    "endpoint_deleted": _("Webhook was deleted"),
    "secret_unavailable": _("Secret cannot be read"),
    "token_unavailable": _("No access token"),
    "worker_lost": _("Worker lost"),
    "unauthorized": _("Access denied by the broker"),
    "target_missing": _("No such queue, topic or stream"),
    "throttled": _("Throttled by the broker"),
    "unavailable": _("Broker cannot store events"),
    "refused": _("Event rejected by the broker"),
}


def state_of(delivery: Delivery) -> str:
    """Return what became of a delivery, as LOOKS names it."""
    if delivery.state == PENDING:
        if hasattr(delivery, "endpoint") and why_held(delivery.endpoint.state):
            return "held"
        return "retrying" if delivery.last_error else "waiting"
    return delivery.state if delivery.state in {DELIVERED, CANCELLED} else "failed"


def why_held(state: EndpointState) -> str:
    """Return why nothing leaves for a webhook; "" when something does."""
    reasons = {
        _("The webhook is disabled."): not state.enabled,
        _("The webhook is paused."): state.paused_at,
        _("The customer is suspended."): state.held_from,
        _("Deliveries are on hold after repeated failures."): state.breaker != EndpointState.Breaker.CLOSED,
    }
    return next((str(reason) for reason, is_so in reasons.items() if is_so), "")


def last_attempts(deliveries: Collection[Delivery]) -> Mapping[int | None, Attempt]:
    """Return the last attempt of each, in one query that reads no answers."""
    numbers = {row.pk: row.attempts for row in deliveries if row.attempts}
    rows = Attempt.objects.using(conf.current().DATABASE)
    found = rows.filter(delivery__in=list(numbers), number__in=set(numbers.values()))
    columns = ("delivery_id", "number", "error", "http_status", "detail", "duration_ms")
    return {
        row.delivery_id: row for row in found.only(*columns) if numbers[row.delivery_id or 0] == row.number
    }


def answer_of(delivery: Delivery, last: Attempt | None, *, whose: str = "Their") -> str:
    """Return what came back last, in words; `whose` server it is."""
    if delivery.state == DELIVERED:
        if last is None or not last.http_status:
            return ""
        return gettext("{status} in {duration} ms").format(
            status=last.http_status, duration=amount(last.duration_ms)
        )
    if delivery.state == EXPIRED:
        return gettext("Expired before delivery.")
    result = AttemptResult(error=delivery.last_error)
    if last and last.error:
        result = AttemptResult(last.error, last.http_status, last.detail, last.duration_ms)
    cause = cause_of(result, whose=whose)
    return translated(cause.message) if cause else ""


_HOLDING = (
    Q(enabled=False)
    | Q(paused_at__isnull=False)
    | Q(held_from__isnull=False)
    | ~Q(breaker=EndpointState.Breaker.CLOSED)
)


def condition_of(state: str) -> Q:
    """Return what deliveries of a state have in common, as `state_of` tells them apart; "" for all."""
    holding = EndpointState.objects.using(conf.current().DATABASE).filter(_HOLDING)
    held = Q(endpoint__in=holding.values("pk"))
    is_open, is_untried = Q(state=PENDING), Q(last_error="")
    conditions = {
        "failed": Q(state__in=sorted(DEAD - {CANCELLED})),
        "retrying": is_open & ~is_untried & ~held,
        "held": is_open & held,
        "waiting": is_open & is_untried & ~held,
        "delivered": Q(state=DELIVERED),
        "cancelled": Q(state=CANCELLED),
    }
    return conditions.get(state, Q())
