"""Append to each delivery's hash chain of evidence, if the EVIDENCE setting is enabled."""

import os
from collections.abc import Sequence
from datetime import UTC, datetime
from typing import Any

from ...conf import current
from ...core.events.envelope import format_timestamp
from ...core.ids import delivery_id, format_id
from ...core.proofs.evidence import INITIAL_HASH, SALT_BYTES, compute_commitment, hash_entry, serialize_entry
from ...db.dialect import get_column_types
from ...db.transactions import Tx
from ...models import Attempt, Evidence, Receipt
from .outcomes import EvaluatedAttempt

# The number and the hash of an entry.
ChainPosition = tuple[int, bytes]
CHAIN_START: ChainPosition = (0, INITIAL_HASH)

_TYPES = get_column_types(Evidence, "delivery_id, event_id, number, entry, salt, hash, created_at")


def append_evidence(tx: Tx, evaluated: Sequence[EvaluatedAttempt], now: datetime) -> None:
    """Add an entry for each attempt. The state row locks prevent concurrent writes to the same chains."""
    evaluated = [attempt for attempt in evaluated if not attempt.delivery.is_ping]
    if not evaluated or not current().EVIDENCE:
        return
    previous = _read_last_positions(
        tx, [attempt.delivery.id for attempt in evaluated if attempt.delivery.number > 1]
    )
    rows = []
    for attempt in evaluated:
        delivery, payload, sent = attempt.delivery, attempt.send_result.payload, attempt.send_result.sent
        entry = {
            "event_id": payload.event_id if payload else "",
            "event_type": payload.type if payload else "",
            "webhook_id": attempt.endpoint.public_id,
            "delivery_id": delivery_id(delivery.id, datetime.fromtimestamp(delivery.created, UTC)),
            "attempt": delivery.number,
            "at": format_timestamp(attempt.send_result.finished_at),
            "status": attempt.outcome.attempt_status,
            "http_status": attempt.result.http_status,
        }
        digest = sent.body_sha256 if sent else None
        rows.append((delivery.id, *_build_entry(previous.get(delivery.id, CHAIN_START), entry, digest), now))
    tx.insert("webhooks_app_evidence", _TYPES, rows)


def append_receipt(tx: Tx, attempt: Attempt, receipt: Receipt, now: datetime) -> None:
    """Add an entry for a signed receipt. The caller holds the lock on the endpoint's state row."""
    delivery = attempt.delivery
    if delivery is None or not current().EVIDENCE:
        return
    entry = {
        "event_id": attempt.event_id,
        "event_type": attempt.event_type,
        "webhook_id": delivery.endpoint.public_id,
        "delivery_id": delivery.public_id,
        "attempt": attempt.number,
        "at": format_timestamp(now),
        "status": "receipt",
        "signed": {
            "delivery_id": format_id("att", receipt.attempt_id.int),
            "timestamp": receipt.signed_at,
            "signature": receipt.signature,
        },
    }
    previous = _read_last_positions(tx, [delivery.pk]).get(delivery.pk, CHAIN_START)
    row = (delivery.pk, *_build_entry(previous, entry, bytes(receipt.body_sha256)), now)
    tx.insert("webhooks_app_evidence", _TYPES, [row])


def _build_entry(
    previous: ChainPosition, entry: dict[str, Any], digest: bytes | None
) -> tuple[str, int, str, bytes, bytes]:
    """Return the column values of the entry that follows `previous`."""
    previous_number, previous_hash = previous
    number, salt = previous_number + 1, os.urandom(SALT_BYTES)
    text = serialize_entry(
        {**entry, "number": number, "payload": None if digest is None else compute_commitment(salt, digest)}
    )
    return entry["event_id"], number, text, salt, hash_entry(previous_hash, text)


def _read_last_positions(tx: Tx, delivery_ids: Sequence[int]) -> dict[int, ChainPosition]:
    """Return the number and hash of each delivery's last entry."""
    if not delivery_ids:
        return {}
    tx.execute(
        """
        SELECT delivery_id, number, hash
        FROM webhooks_app_evidence
        WHERE delivery_id IN %(ids)s
        ORDER BY number
        """,
        {"ids": delivery_ids},
    )
    return {key: (number, bytes(digest)) for key, number, digest in tx.fetchall()}
