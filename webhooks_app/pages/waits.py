"""Texts about how long deliveries waited for their first attempt."""

from datetime import datetime
from typing import Any, Final

from django.utils.translation import gettext

from ..db.transactions import db_now
from ..models import Delivery, Endpoint
from ..ops.undelivered.account import load_account
from ..ops.waits import Wait, measure_wait, summarize_waits
from .policies import format_span
from .texts import join_sentences
from .webhook import get_waiting_reason

# The pages do not point out a shorter wait, or a cause that took less time.
LATE_SECONDS: Final = 10
# An endpoint's page does not point out a shorter wait that a pause or a suspension has caused.
LONG_HOLD_SECONDS: Final = 15 * 60


def format_wait(seconds: float) -> str:
    """Format the length of a wait."""
    return gettext("less than a second") if seconds < 1 else format_span(seconds)


def get_late_arrival(delivery: Delivery, listed_at: datetime) -> datetime | None:
    """Return when a delivery first arrived, if that was noticeably after the time that a list shows."""
    arrived_at = delivery.first_delivered_at
    return arrived_at if arrived_at and (arrived_at - listed_at).total_seconds() >= LATE_SECONDS else None


def describe_delivery_wait(delivery: Delivery, settings_url: str = "") -> dict[str, Any]:
    """Return the context of `parts/delivery_wait.html`."""
    now = db_now()
    wait = measure_wait(delivery, now) if hasattr(delivery, "endpoint") else None
    if wait is None:
        return {}
    if delivery.attempts:
        message = gettext("It waited {span} for its first attempt.")
    else:
        message = gettext("It has waited {span} for its first attempt so far.")
    sentences = [message.format(span=format_wait(wait.seconds)), *_list_stored_causes(delivery, wait)]
    if not delivery.attempts:
        account = load_account(delivery.endpoint, now)
        if account.concurrency_hold:
            sentences.append(get_waiting_reason(account, settings_url))
    return {"ready_at": wait.since, "text": join_sentences(sentences), "now": now}


def _list_stored_causes(delivery: Delivery, wait: Wait) -> list[str]:
    paused_seconds = wait.count_held_seconds(delivery.endpoint)
    outbox_seconds = (delivery.created_at - wait.since).total_seconds()
    causes = {
        gettext("The event was queued only after {span}."): outbox_seconds,
        gettext("A pause or a suspension held it for {span}."): paused_seconds,
    }
    return [text.format(span=format_span(span)) for text, span in causes.items() if span >= LATE_SECONDS]


def describe_endpoint_waits(endpoint: Endpoint, now: datetime) -> dict[str, Any]:
    """Return the context of `parts/endpoint_waits.html`. It is empty if all waits were short."""
    waits = summarize_waits(endpoint, now)
    if waits is None or (
        waits.max_unheld_seconds < LATE_SECONDS and waits.longest.seconds < LONG_HOLD_SECONDS
    ):
        return {}
    return {
        "waits": waits,
        "typical": format_wait(waits.median_seconds),
        "longest": format_wait(waits.longest.seconds),
        "now": now,
    }
