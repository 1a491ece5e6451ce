"""Choose the ID under which a provider's event is stored.

An event normally keeps the provider's ID. If several different events can have the same ID, the provider's
module also computes a fingerprint, which is a hash that tells those events apart. The first event is stored
under the plain ID. Each different event is stored under its full ID, which is the plain ID followed by the
fingerprint.
"""

from collections.abc import Mapping, Sequence
from typing import Final

from django.db.models import F, QuerySet

from ..core.text.untrusted import escape_unprintable
from ..models import InboundEvent
from .providers import InboundRequest, Provider, ProviderEvent, compute_digest_id

MAX_ID_LENGTH: Final = 256


def assign_ids(
    rows: QuerySet[InboundEvent], provider: Provider, request: InboundRequest, events: Sequence[ProviderEvent]
) -> dict[str, ProviderEvent]:
    """Return the distinct events by storage ID. `rows` are the stored events of the same account."""
    candidate_ids = [
        storage_id
        for event in events
        if event.fingerprint
        for storage_id in (_get_plain_id(event), _get_full_id(event))
    ]
    stored = {row.event_id: row for row in rows.filter(event_id__in=candidate_ids)} if candidate_ids else {}
    assigned: dict[str, ProviderEvent] = {}
    for event in events:
        storage_id = _get_plain_id(event)
        if event.fingerprint and (
            _get_full_id(event) in stored
            or (storage_id in assigned and assigned[storage_id].fingerprint != event.fingerprint)
            or (storage_id in stored and not _is_same_event(stored[storage_id], provider, request, event))
        ):
            storage_id = _get_full_id(event)
        assigned.setdefault(storage_id, event)
    return assigned


def has_collision(rows: QuerySet[InboundEvent], assigned: Mapping[str, ProviderEvent]) -> bool:
    """Return whether a concurrent request has stored a different event under one of the assigned IDs."""
    plain_ids = [
        storage_id
        for storage_id, event in assigned.items()
        if event.fingerprint and storage_id == _get_plain_id(event)
    ]
    if not plain_ids:
        return False
    stored = rows.filter(event_id__in=plain_ids, fingerprint__isnull=False).values_list(
        "event_id", "fingerprint"
    )
    return any(assigned[storage_id].fingerprint != fingerprint for storage_id, fingerprint in stored)


def record_if_duplicate_request(
    rows: QuerySet[InboundEvent], provider: Provider, request: InboundRequest
) -> bool:
    """Return whether the whole request is already stored as one event without a type.

    If so, the event's count of duplicates (`repeats`) is increased. Release 0.2.0 of this app stored a
    request as one event without a type if the request was a Twilio batch or lacked an expected field.
    """
    header_ids = [request.headers[name] for name in provider.id_headers if name in request.headers]
    untyped_rows = rows.filter(event_id__in=[*header_ids, compute_digest_id(request.body)], type="")
    headers = untyped_rows.values_list("headers", flat=True).first()
    if headers is None or any(headers.get(name) != request.headers.get(name) for name in provider.id_headers):
        return False
    return bool(untyped_rows.update(repeats=F("repeats") + 1))


def _is_same_event(
    row: InboundEvent, provider: Provider, request: InboundRequest, event: ProviderEvent
) -> bool:
    if row.fingerprint is not None:
        return row.fingerprint == event.fingerprint
    # Release 0.2.0 of this app stored no fingerprint, so the contents are compared. An erased row cannot be
    # compared and counts as the same event, so that a retry does not restore the erased data.
    return row.body is None or provider.matches_stored(request, event, bytes(row.body), row.headers)


def _get_plain_id(event: ProviderEvent) -> str:
    return _shorten_id(escape_unprintable(str(event.id))) if event.id else compute_digest_id(event.body)


def _get_full_id(event: ProviderEvent) -> str:
    return _shorten_id(f"{_get_plain_id(event)}.{event.fingerprint}")


def _shorten_id(text: str) -> str:
    return text if len(text) <= MAX_ID_LENGTH else compute_digest_id(text.encode())
