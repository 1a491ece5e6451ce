"""Test stored events against an endpoint's payload filter."""

from collections.abc import Sequence

from django.db import OperationalError

from ...core.formats import Event
from ...exceptions import ActionError
from ...pipeline.filters import PAYLOADS_PER_QUERY, FilterInput, PayloadFilter
from ...pipeline.payloads import read_payloads


class PayloadsUnavailable(ActionError, OperationalError):
    """Payloads cannot be read at the moment. A job retries its batch, as after other operational errors."""

    code = "unavailable"


def evaluate_filter(alias: str, payload_filter: PayloadFilter, keys: Sequence[int]) -> dict[int, bool | None]:
    """Return whether each event matches, by primary key. The result is None if its payload has been removed.

    Raise PayloadsUnavailable if an outbox database or the TENANCY class is unavailable.
    """
    results: dict[int, bool | None] = dict.fromkeys(keys)
    for start in range(0, len(keys), PAYLOADS_PER_QUERY):
        chunk = set(keys[start : start + PAYLOADS_PER_QUERY])
        payloads = read_payloads(alias, chunk)
        if len(payloads) < len(chunk):
            raise PayloadsUnavailable(
                "the payloads that the webhook's filter needs are temporarily unavailable",
                fix="Retry the request later.",
            )
        for key, payload in payloads.items():
            if payload.body is not None:
                event = Event(payload.body, replay=payload.replay, attributes=payload.attributes)
                results[key] = FilterInput(event).matches(payload_filter)
    return results
