"""A hash chain over each delivery's history that third parties can verify.

With one chain per event instead, the deliveries to different endpoints would wait for each other to append.

Each entry of the chain holds a commitment, which is a keyed digest of the request body. The key, called the
salt, is deleted with the payload. The chain therefore remains verifiable after an event is erased, but cannot
be used to guess the event's content.

In exported evidence, each item of `hops` holds one entry and its hash. An item can also hold the salt and the
body's SHA-256, from which the commitment can be recomputed.
"""

import hashlib
import hmac
import json
from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final

SCHEME: Final = "whe.v1"
SALT_BYTES: Final = 16
# The previous hash for the first entry of a delivery.
INITIAL_HASH: Final = bytes(32)


def compute_commitment(salt: bytes, body_sha256: bytes) -> str:
    """Return the keyed digest of a body, in hex."""
    return hmac.digest(salt, body_sha256, "sha256").hex()


def serialize_entry(entry: Mapping[str, Any]) -> str:
    """Return the canonical JSON of an entry, which is the input to its hash."""
    return json.dumps(entry, ensure_ascii=False, sort_keys=True, separators=(",", ":"))


def hash_entry(previous_hash: bytes, entry: str) -> bytes:
    """Return the hash of an entry, chained to the hash of the previous entry."""
    return hashlib.sha256(previous_hash + entry.encode()).digest()


def find_evidence_errors(document: Mapping[str, Any]) -> Iterator[str]:
    """Yield a message for each problem in exported evidence. An unmodified export yields nothing."""
    if document.get("scheme") != SCHEME:
        yield f"the scheme is not {SCHEME}"
        return
    chains: dict[str, list[Mapping[str, Any]]] = {}
    for hop in document["hops"]:
        chains.setdefault(hop["entry"]["delivery_id"], []).append(hop)
    for delivery_id, hops in chains.items():
        yield from _check_chain(delivery_id, hops, document["event_id"])


def _check_chain(delivery_id: str, hops: Sequence[Mapping[str, Any]], event_id: str) -> Iterator[str]:
    chain_hash = INITIAL_HASH
    for number, hop in enumerate(hops, 1):
        entry, label = hop["entry"], f"entry {number} of {delivery_id}"
        if entry["number"] != number:
            yield f"{label} is missing"
            return
        if entry["event_id"] != event_id:
            yield f"{label} refers to a different event"
        chain_hash = hash_entry(chain_hash, serialize_entry(entry))
        if chain_hash.hex() != hop["hash"]:
            yield f"{label} was changed, or an earlier entry was changed"
            return
        salt, digest = hop.get("salt"), hop.get("body_sha256")
        if (
            salt
            and digest
            and compute_commitment(bytes.fromhex(salt), bytes.fromhex(digest)) != entry["payload"]
        ):
            yield f"{label} refers to a different body"
