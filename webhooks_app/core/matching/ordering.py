"""The rules that decide which events are numbered and ordered together, and how tenants take turns.

In this module, "owner" means the sequence owner: the object passed as `emit(owner=...)`, whose events are
numbered consecutively. It is identified by a kind and an ID, and is unrelated to the owner of an endpoint.
"""

import hashlib
from typing import Final
from zlib import crc32

# The owner kind of events that have a subject but no owner. It cannot collide with a kind from a caller of
# `emit()`, because those must not be empty. The outbox entry of such an event has this kind, and no owner ID,
# until fan-out gives the event a sequence number.
SUBJECT_KIND: Final = ""


def subject_owner(subject: str, environment: str) -> tuple[str, str]:
    """Return the (kind, ID) pair that stands in for the owner of an event that has only a subject.

    The ID is a hash of the subject, for two reasons. A subject can be longer than an owner ID may be. Also,
    the sequence counter keeps the ID after the events are deleted, and the subject must not outlive them.
    """
    return SUBJECT_KIND, hashlib.sha256(f"{environment}:{subject}".encode()).hexdigest()[:32]


def list_named_owners(subject: str) -> list[tuple[str, str]]:
    """Return each (kind, ID) pair whose events have this subject by default. Both parts can contain `/`."""
    slashes = [index for index in range(1, len(subject) - 1) if subject[index] == "/"]
    return [(subject[:index], subject[index + 1 :]) for index in slashes]


def ordering_owner(
    owner_kind: str | None, owner_id: str | None, subject: str | None, environment: str
) -> tuple[str | None, str | None]:
    """Return the (kind, ID) pair by which an event is ordered: its owner, or otherwise its subject."""
    if owner_id is None and subject is not None:
        return subject_owner(subject, environment)
    return owner_kind, owner_id


def get_turn(tenant_id: str | None) -> int:
    """Return a tenant's round-robin key: a hash of its ID, shifted to fit a signed 32-bit column.

    An endpoint that serves several tenants alternates between their deliveries by this key. Tenants whose
    hashes collide are treated as one tenant.
    """
    return crc32((tenant_id or "").encode()) >> 1
