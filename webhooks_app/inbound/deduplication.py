"""Choose the ID under which a provider's event is stored.

An event normally keeps the provider's ID. Where that ID can belong to several events, the provider also
supplies a fingerprint: the first event keeps the plain ID, and each different one gets a suffix.
"""

from collections.abc import Mapping, Sequence
from typing import Final

from django.db.models import F, QuerySet

from ..core.untrusted import escape_unprintable
from ..models import InboundEvent
from .providers import InboundRequest, Provider, ProviderEvent, compute_digest_id

MAX_ID_LENGTH: Final = 256


def assign_ids(
    rows: QuerySet[InboundEvent], provider: Provider, request: InboundRequest, events: Sequence[ProviderEvent]
) -> dict[str, ProviderEvent]:
    """Return the distinct events by storage ID. `rows` are the stored events of the same account."""
    candidates = [
        key for event in events if event.fingerprint for key in (_get_plain_id(event), _get_full_id(event))
    ]
    stored = {row.event_id: row for row in rows.filter(event_id__in=candidates)} if candidates else {}
    assigned: dict[str, ProviderEvent] = {}
    for event in events:
        key = _get_plain_id(event)
        if event.fingerprint and (
            _get_full_id(event) in stored
            or (key in assigned and assigned[key].fingerprint != event.fingerprint)
            or (key in stored and not _is_same_event(stored[key], provider, request, event))
        ):
            key = _get_full_id(event)
        assigned.setdefault(key, event)
    return assigned


def has_collision(rows: QuerySet[InboundEvent], assigned: Mapping[str, ProviderEvent]) -> bool:
    """Return whether a concurrent request has stored a different event under one of the assigned IDs."""
    keys = [key for key, event in assigned.items() if event.fingerprint and key == _get_plain_id(event)]
    if not keys:
        return False
    stored = rows.filter(event_id__in=keys, fingerprint__isnull=False).values_list("event_id", "fingerprint")
    return any(assigned[key].fingerprint != fingerprint for key, fingerprint in stored)


def record_if_duplicate_request(
    rows: QuerySet[InboundEvent], provider: Provider, request: InboundRequest
) -> bool:
    """Count a retry of a request that is stored as one untyped event, and return whether this is one.

    Version 0.2.0 stored Twilio batches and every request with a missing field that way.
    """
    ids = [request.headers[name] for name in provider.id_headers if name in request.headers]
    whole = rows.filter(event_id__in=[*ids, compute_digest_id(request.body)], type="")
    headers = whole.values_list("headers", flat=True).first()
    if headers is None or any(headers.get(name) != request.headers.get(name) for name in provider.id_headers):
        return False
    return bool(whole.update(repeats=F("repeats") + 1))


def _is_same_event(
    row: InboundEvent, provider: Provider, request: InboundRequest, event: ProviderEvent
) -> bool:
    if row.fingerprint is not None:
        return row.fingerprint == event.fingerprint
    # Version 0.2.0 stored no fingerprint. If its row was erased, a retry must not restore the data.
    return row.body is None or provider.matches_stored(request, event, bytes(row.body), row.headers)


def _get_plain_id(event: ProviderEvent) -> str:
    return _shorten_id(escape_unprintable(str(event.id))) if event.id else compute_digest_id(event.body)


def _get_full_id(event: ProviderEvent) -> str:
    return _shorten_id(f"{_get_plain_id(event)}.{event.fingerprint}")


def _shorten_id(text: str) -> str:
    return text if len(text) <= MAX_ID_LENGTH else compute_digest_id(text.encode())
