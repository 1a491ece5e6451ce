"""Store an Attempt row for each request, with what was sent and the response.

A delivery keeps one large reply, that of its first failure; whatever goes wrong later, new events have a
first failure too. Of others the beginning is kept, and between the first few and the last failure status and
error are enough: a receiver that fails at length is not to fill the disk. What is kept counts towards its
owner's storage quota; once that is used up, replies are kept no more.
"""

import json
from collections import Counter, defaultdict
from collections.abc import Collection, Sequence
from datetime import datetime
from functools import lru_cache
from typing import Any, Final

from ...core.histogram import step_of
from ...db.dialect import Dialect, types_of
from ...db.transactions import Tx
from ...models import Attempt
from .. import statistics
from ..quotas import ROW, charge, owner_key
from ..statistics import DELIVERED, FAILED, RETRIED, Group, add_counts
from ..work import Lease
from .outcomes import JudgedAttempt

# So many bytes are kept of the bodies of other replies.
BEGINNING: Final = 1_024
# After so many attempts further failures keep neither reply nor signature, but for the last.
FIRST: Final = 3

# What is kept of a reply: its headers as JSON, and its body.
Reply = tuple[str, bytes]
_NOTHING: Final[Reply] = ("[]", b"")

_TYPES = types_of(
    Attempt,
    """id, delivery_id, endpoint_id, event_id, event_type, number, trigger, status, error, detail,
    http_status, duration_ms, url, target_ip, body_sha256, signature, reply_headers, reply_body,
    next_attempt_at, created_at""",
)


def insert_attempts(tx: Tx, lease: Lease, judged: Sequence[JudgedAttempt], now: datetime) -> set[int]:
    """Insert a row for each attempt that is kept, and charge the owners for what they have not paid for.

    Without room there is no reply, and of many failures in a row only the first few and the last.

    Returns:
        The endpoints whose owners have no room.
    """
    pairs = [(each, _reply(each)) for each in judged]
    used_up = _charge(tx, lease, pairs, now)
    full = {each.delivery.endpoint_id for each in judged if _owner(lease, each) in used_up}
    rows = [
        _row(tx.dialect, lease, each, _NOTHING if each.delivery.endpoint_id in full else reply)
        for each, reply in pairs
        if not (_is_bare(each) and each.delivery.endpoint_id in full)
    ]
    if rows:
        tx.insert("webhooks_app_attempt", _TYPES, rows)
    return full


def _charge(
    tx: Tx, lease: Lease, pairs: Sequence[tuple[JudgedAttempt, Reply]], now: datetime
) -> Collection[str]:
    """Charge the endpoints' owners; return those who have used up their storage."""
    costs: Counter[str] = Counter()
    for each, reply in pairs:
        if (cost := _cost(each, reply)) and (owner := _owner(lease, each)):
            costs[owner] += cost
    return charge(tx, costs, now)


def _owner(lease: Lease, each: JudgedAttempt) -> str | None:
    gate = lease.gates[each.delivery.endpoint_id]
    return owner_key(gate.tenant_id, gate.partner_id)


def _cost(each: JudgedAttempt, reply: Reply) -> int:
    """Return the bytes that nobody has paid for yet.

    The first attempt of a schedule was paid for with its event, or by who asked for it anew; so were as many
    bytes of its reply as a row has. A delivery that is given up also makes an event of ours.
    """
    delivery, size = each.delivery, len(reply[0]) + len(reply[1])
    is_first = delivery.trigger == "schedule" and not delivery.step and not delivery.deferrals
    own = max(0, size - ROW) if is_first else size + ROW
    is_told_of = each.ends and not each.succeeded and not each.done.is_own
    return own + ROW if is_told_of else own


def _is_bare(each: JudgedAttempt) -> bool:
    """Whether it is one of many failures. Nothing is cut later: until a vacuum that would free no room."""
    is_told = each.succeeded or each.awaits or each.ends
    return not (is_told or each.delivery.number <= FIRST or each.delivery.trigger == "manual")


def _reply(each: JudgedAttempt) -> Reply:
    if _is_bare(each):
        return _NOTHING
    # One failure may make an event for each of its owner's endpoints, which fail in their turn.
    whole = (
        each.delivery.number == 1
        and not each.succeeded
        and not each.delivery.is_ping
        and not each.done.is_own
    )
    return _as_json(each.result.headers), each.result.body[: None if whole else BEGINNING]


@lru_cache(maxsize=256)
def _as_json(headers: tuple[tuple[str, str], ...]) -> str:
    """Most answers of a receiver have the same headers within a second."""
    return json.dumps(headers)


def _row(dialect: Dialect, lease: Lease, each: JudgedAttempt, reply: Reply) -> tuple[Any, ...]:
    delivery, outcome, result = each.delivery, each.outcome, each.result
    payload, sent = each.done.payload, None if _is_bare(each) else each.done.sent
    return (
        f"{lease.attempt_id(delivery):032x}",
        None if delivery.is_ping else delivery.id,
        delivery.endpoint_id,
        payload.event_id if payload else "",
        payload.type if payload else "",
        delivery.number,
        delivery.trigger,
        outcome.attempt_status,
        outcome.error,
        result.detail,
        result.http_status,
        result.duration_ms,
        each.done.url,
        result.target_ip,
        sent.body_sha256 if sent else None,
        sent.signature if sent else "",
        *reply,
        dialect.time(outcome.due_at),
        dialect.time(each.done.finished_at),
    )


def count_attempts(
    tx: Tx, lease: Lease, judged: Sequence[JudgedAttempt], now: datetime, *, over_quota: Collection[int]
) -> None:
    """Count attempts, and the final states of the deliveries that they finished.

    Args:
        over_quota: endpoints whose owners have used up their storage. Their attempts are counted without the
            event type and status code.
    """
    attempts: Counter[Group] = Counter()
    states: dict[Group, Counter[str]] = defaultdict(Counter)
    for attempt in judged:
        if attempt.delivery.is_ping or attempt.awaits:
            continue
        group = _group_of(attempt)
        if group.endpoint_id in over_quota:
            group = group.without_details()
        else:
            group = statistics.limiter.limit(group, lease.gates[group.endpoint_id].owner, now)
        attempts[group] += 1
        if attempt.ends:
            states[group][attempt.outcome.state] += 1
    add_counts(tx, attempts, states, now)


def _group_of(attempt: JudgedAttempt) -> Group:
    payload, result = attempt.done.payload, attempt.result
    return Group(
        attempt.delivery.endpoint_id,
        payload.type if payload else "",
        DELIVERED if attempt.succeeded else FAILED if attempt.ends else RETRIED,
        attempt.outcome.error,
        result.http_status or 0,
        step_of(result.duration_ms),
    )
