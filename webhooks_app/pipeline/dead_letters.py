"""Forward permanently failed events to an endpoint's dead-letter endpoint, as ordinary deliveries.

The new delivery is written in the transaction that finishes the failed one, so it cannot be lost. A dead
letter that fails is not forwarded again.
"""

from collections.abc import Sequence
from dataclasses import replace
from datetime import datetime
from json import dumps
from typing import Final

from ..db.transactions import Tx
from .scheduling import mark_endpoints_due
from .work import FailedDelivery

# These are not forwarded, because the payload is gone or the owner deleted the endpoint.
_EXCLUDED_ERRORS: Final = frozenset({"event_unavailable", "endpoint_deleted"})

_TARGETS_SQL: Final = """SELECT e.id, e.public_id, t.id FROM webhooks_app_endpoint e
JOIN webhooks_app_endpoint t ON t.public_id = e.dead_letter_to AND t.deleted_at IS NULL WHERE {}"""

_LETTER_TYPES: Final = {"given_up": "bigint", "target": "bigint", "note": "text"}
# `WHERE TRUE` keeps SQLite from reading ON CONFLICT as a join condition.
_INSERT: Final = """INSERT INTO webhooks_app_delivery (endpoint_id, event_id, position, priority, occurred_at,
state, due_at, started_at, attempts, step, deferrals, lapses, last_error, created_at, dead_letter)
SELECT v.target, d.event_id, 0, 1, d.occurred_at, 'pending', {now}, {now}, 0, 0, 0, 0, '', {now}, v.note
FROM {letters} JOIN webhooks_app_delivery d ON d.id = v.given_up
WHERE d.dead_letter IS NULL AND {condition} ON CONFLICT (endpoint_id, event_id) DO NOTHING"""


def write_dead_letters(tx: Tx, ended: Sequence[FailedDelivery], now: datetime) -> set[int]:
    """Create dead-letter deliveries and return the IDs of their endpoints.

    An endpoint that already has a delivery of the event gets no second one. If its state row is locked, the
    next periodic sweep marks it as due.
    """
    forwarded = [each for each in ended if each.error not in _EXCLUDED_ERRORS]
    if not forwarded:
        return set()
    condition, values = tx.dialect.in_condition("e.id", sorted({each.endpoint_id for each in forwarded}))
    tx.execute(_TARGETS_SQL.format(condition), values)
    targets = {key: (public_id, target) for key, public_id, target in tx.fetchall()}
    letters = []
    for each in forwarded:
        if each.endpoint_id in targets:
            public_id, target = targets[each.endpoint_id]
            extensions = {
                "webhookid": public_id,
                "webhookerror": each.error or each.state,
                "webhookattempts": each.attempts,
            }
            letters.append((each.delivery_id, target, dumps(extensions)))
    if not letters:
        return set()
    target_ids = {target for _, target, _ in letters}
    mark_endpoints_due(replace(tx, skip_locked=True), target_ids, now)
    item, params = tx.dialect.values_table(_LETTER_TYPES, sorted(letters))
    condition, ids = tx.dialect.in_condition("d.id", [delivery_id for delivery_id, _, _ in letters])
    timestamp = tx.dialect.adapt_datetime(now)
    statement = _INSERT.format(now="%s", letters=item, condition=condition)
    tx.execute(statement, [timestamp, timestamp, timestamp, *params, *ids])
    return target_ids
