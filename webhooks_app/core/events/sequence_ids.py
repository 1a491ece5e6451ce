"""The IDs by which receivers tell sequences apart, because only the numbers of one counter are comparable.

An ID is added when an event is read, and is never stored. Receivers store it, so its formula must not change.
"""

import hmac
import json
from typing import Final, NamedTuple

from ..matching.ordering import ordering_owner, subject_owner

# The CloudEvents attribute that identifies the sequence of the attribute `seq`.
_ATTRIBUTE: Final = "seqid"
_DIGEST_BYTES: Final = 16


class NumberedEvent(NamedTuple):
    """An event's number, and the values that select its counters. `subject` defaults to `kind/ID`."""

    sequence: int
    outbox_alias: str
    tenant_id: str | None
    owner_kind: str | None
    owner_id: str | None
    subject: str
    environment: str


def add_sequence_id(key: bytes, event: NumberedEvent, envelope: bytes) -> bytes:
    """Return the envelope with the field `sequence_id` before `data`. All other bytes are unchanged."""
    owner = ordering_owner(event.owner_kind, event.owner_id, event.subject, event.environment)
    fields = b',"sequence_id":"%b","data":' % _compute_id(key, event, owner).encode()
    # The first match is the envelope's own field, because quotes in the preceding values are escaped.
    return envelope.replace(b',"data":', fields, 1)


def add_subject_sequence_id(key: bytes, event: NumberedEvent, attributes: str | None) -> str | None:
    """Return the stored attributes, with the ID of the subject's sequence if `seq` was taken from there.

    See `pipeline.fan_out.subjects`. For other events, CloudEvents use the ID in the envelope.
    """
    if attributes is None or '"seq' not in attributes:
        return attributes
    try:
        values = json.loads(attributes)
    except ValueError:  # Damaged attributes must fail only their own event, when it is rendered.
        return attributes
    values.pop(_ATTRIBUTE, None)  # A stored one is from the producer of a relayed event.
    if values.get("seq") not in (None, str(event.sequence)):
        owner = subject_owner(event.subject, event.environment)
        values[_ATTRIBUTE] = _compute_id(key, event, owner)
    return json.dumps(values)


def _compute_id(key: bytes, event: NumberedEvent, owner: tuple[str | None, str | None]) -> str:
    """Hash the counter's identity. Without a secret key, a receiver could guess a small owner ID.

    The classes of an inherited model have different IDs. They share their numbers only if `emit()` gets
    instances, which an event does not record, and a shared ID for separate numbers would lose updates.
    """
    counter = json.dumps([event.outbox_alias, event.tenant_id or "", *owner])
    return f"seq_{hmac.digest(key, counter.encode(), 'sha256')[:_DIGEST_BYTES].hex()}"
