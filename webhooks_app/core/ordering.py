"""The rule that decides which events are numbered and ordered together."""

import hashlib
from typing import Final

# The owner kind of events that have only a subject. Callers cannot use it, because kinds must not be empty.
# An outbox entry has this kind, and no owner ID, until fan-out gives it a sequence number.
SUBJECT_KIND: Final = ""


def subject_owner(subject: str, environment: str) -> tuple[str, str]:
    """Return the (kind, ID) pair that stands in for the owner of an event that has only a subject.

    The subject is hashed because it can be longer than an owner ID, and counters outlive their events.
    """
    return SUBJECT_KIND, hashlib.sha256(f"{environment}:{subject}".encode()).hexdigest()[:32]


def ordering_owner(
    owner_kind: str | None, owner_id: str | None, subject: str | None, environment: str
) -> tuple[str | None, str | None]:
    """Return the (kind, ID) pair by which an event is ordered: its owner, or otherwise its subject."""
    if owner_id is None and subject is not None:
        return subject_owner(subject, environment)
    return owner_kind, owner_id
