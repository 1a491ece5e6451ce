"""Evidence that can be checked later, by anybody: a chain of hashes over what became of each delivery.

Of what was sent an entry holds a keyed digest. Its key, the salt, goes with the payload, so that nobody can
guess from the chain what an erased event said; the chain itself can be checked all the same.
"""

import hashlib
import hmac
import json
from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final

SCHEME: Final = "whe.v1"
SALT_BYTES: Final = 16
# What the first entry of a delivery follows.
START: Final = bytes(32)


def commitment(salt: bytes, body_sha256: bytes) -> str:
    """Return what an entry says of a body, in hex."""
    return hmac.digest(salt, body_sha256, "sha256").hex()


def canonical(entry: Mapping[str, Any]) -> str:
    """Return the one spelling of an entry that is hashed."""
    return json.dumps(entry, ensure_ascii=False, sort_keys=True, separators=(",", ":"))


def link(previous: bytes, entry: str) -> bytes:
    """Return the hash of an entry that follows another."""
    return hashlib.sha256(previous + entry.encode()).digest()


def faults_in(document: Mapping[str, Any]) -> Iterator[str]:
    """Yield what is wrong with exported evidence, a sentence each; nothing for what nobody has changed."""
    if document.get("scheme") != SCHEME:
        yield f"the scheme is not {SCHEME}"
        return
    chains: dict[str, list[Mapping[str, Any]]] = {}
    for hop in document["hops"]:
        chains.setdefault(hop["entry"]["delivery_id"], []).append(hop)
    for name, hops in chains.items():
        yield from _faults(name, hops, document["event_id"])


def _faults(name: str, hops: Sequence[Mapping[str, Any]], event_id: str) -> Iterator[str]:
    previous = START
    for place, hop in enumerate(hops, 1):
        entry, where = hop["entry"], f"entry {place} of {name}"
        if entry["number"] != place:
            yield f"{where} is missing"
            return
        if entry["event_id"] != event_id:
            yield f"{where} refers to a different event"
        previous = link(previous, canonical(entry))
        if previous.hex() != hop["hash"]:
            yield f"{where} was changed, or an earlier entry was"
            return
        salt, digest = hop.get("salt"), hop.get("body_sha256")
        if salt and digest and commitment(bytes.fromhex(salt), bytes.fromhex(digest)) != entry["payload"]:
            yield f"{where} refers to a different body"
