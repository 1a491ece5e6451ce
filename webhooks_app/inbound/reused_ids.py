"""Report an event that is ignored as a duplicate, although it differs from the stored event with its ID."""

import logging
from collections.abc import Mapping
from typing import Any

from django.db.models import F, QuerySet

from ..core.text.untrusted import escape_unprintable
from ..models import InboundEvent
from ..runtime.logs import LogLimiter

logger = logging.getLogger("webhooks_app.inbound")

_log_limiter = LogLimiter()


def count_different_duplicates(rows: QuerySet[InboundEvent], received: Mapping[str, tuple[Any, Any]]) -> None:
    """Count and log the events that differ from `rows`. `received` has each ID's type and body."""
    for stored in rows.filter(event_id__in=received).order_by("pk"):
        event_type, body = received[stored.event_id]
        has_other_body = stored.body is not None and bytes(stored.body) != body
        if has_other_body or stored.type != event_type:
            rows.filter(pk=stored.pk).update(repeats=F("repeats") + 1)
            log_reused_id(stored.event_id, stored.type, event_type)


def log_reused_id(event_id: str, first_type: str, other_type: str) -> None:
    """Log a different event under a known ID, at most once a minute for each pair of types.

    Another body alone is no warning, because providers such as Stripe change it in a retry.
    """
    if not _log_limiter.allow((first_type, other_type)):
        return
    is_same_type = first_type == other_type
    logger.log(
        logging.INFO if is_same_type else logging.WARNING,
        "An inbound event of type %s was ignored as a duplicate of the ID %s, whose first event has %s.",
        escape_unprintable(other_type),
        event_id,
        "another body" if is_same_type else f"the type {escape_unprintable(first_type)}",
    )
