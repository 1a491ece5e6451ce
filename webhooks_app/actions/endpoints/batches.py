"""Reject the options that cannot be combined with an endpoint's `batch` field."""

from collections.abc import Mapping
from datetime import UTC, datetime
from typing import Any

from ...core.batches import BATCH_FORMATS
from ...core.chat.urls import detect_chat_format, is_secret_url
from ...core.validation import InvalidValue
from ...destinations.kinds import HTTPS, get_destination_type
from ...models import Endpoint
from ..deliveries.cancel import select_pending


def check_batch(columns: Mapping[str, Any], endpoint: Endpoint, url: str) -> None:
    """Raise InvalidValue if the endpoint would batch with these validated columns, but cannot."""
    if not columns.get("batch", endpoint.batch):
        return
    # A flow's URL is recognized as Teams, but is not secret. With another format, it is an ordinary receiver.
    if get_destination_type(url) != HTTPS or (detect_chat_format(url) and is_secret_url(url)):
        name, reason = "url", "a broker or chat URL, because only an HTTP receiver can accept an array"
    elif columns.get("format", endpoint.format) not in (*BATCH_FORMATS, None):
        name, reason = "format", "a format other than envelope or cloudevents, which contain each event's ID"
    elif columns.get("receipts", endpoint.receipts):
        name, reason = "receipts", "receipts, because a receipt confirms a request with one event"
    elif not endpoint.batch and _has_pending_in_other_format(endpoint):
        name, reason = "batch", "pending deliveries in an earlier format; wait for them, or cancel them"
    else:
        return
    # Report the error at the field that the user is changing.
    path = name if endpoint.batch else "batch"
    raise InvalidValue(path, f"is not possible: batches cannot be combined with {reason}")


def _has_pending_in_other_format(endpoint: Endpoint) -> bool:
    """A pending delivery keeps the format that its endpoint had when the delivery was created."""
    pending = select_pending(endpoint.pk)
    for entry in endpoint.formats or ():
        since = datetime.fromtimestamp(entry["since"], UTC)
        if entry["format"] not in BATCH_FORMATS and pending.filter(created_at__gt=since).exists():
            return True
        pending = pending.filter(created_at__lte=since)
    return False
