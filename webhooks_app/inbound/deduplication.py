"""Choose the ID under which a provider's event is stored.

An event normally keeps the provider's ID. If several different events can have the same ID, the provider's
module also computes a fingerprint, which is a hash that tells those events apart. The first event is stored
under the plain ID. Each different event is stored under its full ID, which is the plain ID followed by the
fingerprint.
"""

from collections.abc import Mapping, Sequence
from typing import Final

from django.db.models import QuerySet

from ..core.text.untrusted import escape_unprintable
from ..models import InboundEvent
from .providers import ProviderEvent, compute_digest_id
from .reused_ids import log_reused_id

MAX_ID_LENGTH: Final = 256


def assign_ids(rows: QuerySet[InboundEvent], events: Sequence[ProviderEvent]) -> dict[str, ProviderEvent]:
    """Return the distinct events by storage ID. `rows` are the stored events of the same account."""
    candidate_ids = [
        storage_id
        for event in events
        if event.fingerprint
        for storage_id in (_get_plain_id(event), _get_full_id(event))
    ]
    stored = _load_fingerprints(rows, candidate_ids)
    assigned: dict[str, ProviderEvent] = {}
    for event in events:
        storage_id = _get_plain_id(event)
        if event.fingerprint and (
            _get_full_id(event) in stored
            or (storage_id in assigned and assigned[storage_id].fingerprint != event.fingerprint)
            or (storage_id in stored and stored[storage_id] != event.fingerprint)
        ):
            storage_id = _get_full_id(event)
        first = assigned.setdefault(storage_id, event)
        if (first.type, first.body) != (event.type, event.body):
            log_reused_id(storage_id, str(first.type), str(event.type))
    return assigned


def has_collision(rows: QuerySet[InboundEvent], assigned: Mapping[str, ProviderEvent]) -> bool:
    """Return whether a concurrent request has stored a different event under one of the assigned IDs."""
    plain_ids = [
        storage_id
        for storage_id, event in assigned.items()
        if event.fingerprint and storage_id == _get_plain_id(event)
    ]
    stored = _load_fingerprints(rows, plain_ids)
    return any(assigned[storage_id].fingerprint != fingerprint for storage_id, fingerprint in stored.items())


def _load_fingerprints(rows: QuerySet[InboundEvent], ids: Sequence[str]) -> dict[str, str | None]:
    """Return the stored fingerprints by ID. A row without one differs from every event that has one."""
    return dict(rows.filter(event_id__in=ids).values_list("event_id", "fingerprint")) if ids else {}


def _get_plain_id(event: ProviderEvent) -> str:
    return _shorten_id(escape_unprintable(str(event.id))) if event.id else compute_digest_id(event.body)


def _get_full_id(event: ProviderEvent) -> str:
    return _shorten_id(f"{_get_plain_id(event)}.{event.fingerprint}")


def _shorten_id(text: str) -> str:
    return text if len(text) <= MAX_ID_LENGTH else compute_digest_id(text.encode())
