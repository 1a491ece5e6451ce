"""Test stored events against an endpoint's payload filter."""

from collections.abc import Iterator, Sequence
from dataclasses import replace
from itertools import islice
from typing import Final

from django.db import OperationalError

from ... import conf
from ...core.filters.advice import covers
from ...core.filters.conditions import Path, parse_filter
from ...core.filters.reasons import UnmetCondition, explain_mismatch
from ...core.filters.values import Values
from ...core.formats import ENVELOPE, Event
from ...core.validation import InvalidValue
from ...destinations.payload import get_payload_rules
from ...exceptions import ActionError
from ...models import Endpoint
from ...pipeline.events.filters import PAYLOADS_PER_QUERY, FilterInput, PayloadFilter, read_filter_options
from ...pipeline.events.payloads import read_payloads

MAX_REASONS: Final = 5


class PayloadsUnavailable(ActionError, OperationalError):
    """Payloads cannot be read at the moment.

    This is an OperationalError so that a background job retries its batch, as it does after a database error.
    """

    code = "unavailable"


def evaluate_filter(payload_filter: PayloadFilter, event_pks: Sequence[int]) -> dict[int, bool | None]:
    """Return whether each event matches, by primary key. The value is None if the payload has been removed.

    Raise PayloadsUnavailable if an outbox database or the TENANCY class is unavailable, or if a body cannot
    be decoded.
    """
    results: dict[int, bool | None] = dict.fromkeys(event_pks)
    for pk, event in load_filter_inputs(event_pks):
        results[pk] = event.matches(payload_filter)
    return results


def load_filter_inputs(event_pks: Sequence[int]) -> Iterator[tuple[int, FilterInput]]:
    """Yield each event that still has a payload, with its primary key. See `evaluate_filter()` for errors."""
    for start in range(0, len(event_pks), PAYLOADS_PER_QUERY):
        chunk = set(event_pks[start : start + PAYLOADS_PER_QUERY])
        payloads = read_payloads(conf.current().DATABASE, chunk, with_cancelled=True)
        if len(payloads) < len(chunk) or any(payload.is_undecodable for payload in payloads.values()):
            raise PayloadsUnavailable(
                "the payloads that the endpoint's filter needs are temporarily unavailable",
                fix="Retry the request later.",
            )
        for pk, payload in payloads.items():
            if payload.body is not None:
                event = Event(payload.body, replay=payload.replay, attributes=payload.attributes)
                yield pk, FilterInput(event)


def explain_rejection(endpoint: Endpoint, event: FilterInput) -> list[UnmetCondition]:
    """Describe the first conditions of the endpoint's payload filter that the event does not meet."""
    options = read_filter_options(endpoint.formats)
    view = event.get_view(options)
    if view is None:
        return []
    try:
        root = parse_filter(endpoint.filter)
    except InvalidValue:  # A stored filter is invalid only if its row was edited directly.
        return []
    # Personal values are hidden even if the endpoint opts in to them, because reading this is not audited.
    public = event.get_view(replace(options, acknowledged=frozenset())) or Values([])
    return list(islice(explain_mismatch(root, view, event.personal_fields, public), MAX_REASONS))


def is_field_altered(event_type: str, event: FilterInput, path: Path) -> bool:
    """Return whether the project's current rules withhold or redact a field, or may have truncated it."""
    rules = get_payload_rules(event_type, ENVELOPE, conf.current())
    if covers([*rules.without, *dict(rules.redact)], path):
        return True
    if rules.max_text is None or (view := event.get_view(ENVELOPE)) is None:
        return False
    # Truncation keeps whole characters, which have up to four bytes.
    return any(len(text.encode(errors="replace")) + 4 > rules.max_text for text in view.find(path).strings)
