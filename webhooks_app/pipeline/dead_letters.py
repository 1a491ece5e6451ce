"""Events that are given up at one webhook go to another, if it names one: by a delivery like any other.

The row is written in the transaction that ends the first delivery, so none is lost in between. A dead letter
that is given up in its turn has no further place to go.
"""

from collections.abc import Sequence
from dataclasses import replace
from datetime import datetime
from json import dumps
from typing import Final

from ..db.transactions import Tx
from .scheduling import ring
from .work import Ended

# Nobody wants these: their payload is gone, or the webhook was deleted by its owner.
_LEFT_OUT: Final = frozenset({"event_unavailable", "endpoint_deleted"})

_TARGETS: Final = """SELECT e.id, e.public_id, t.id FROM webhooks_app_endpoint e
JOIN webhooks_app_endpoint t ON t.public_id = e.dead_letter_to AND t.deleted_at IS NULL WHERE {}"""

_LETTERS: Final = {"given_up": "bigint", "target": "bigint", "note": "text"}
# `WHERE TRUE` keeps SQLite from reading ON CONFLICT as a join condition.
_WRITE: Final = """INSERT INTO webhooks_app_delivery (endpoint_id, event_id, position, priority, occurred_at,
state, due_at, started_at, attempts, step, deferrals, lapses, last_error, created_at, dead_letter)
SELECT v.target, d.event_id, 0, 1, d.occurred_at, 'pending', {now}, {now}, 0, 0, 0, 0, '', {now}, v.note
FROM {letters} JOIN webhooks_app_delivery d ON d.id = v.given_up
WHERE d.dead_letter IS NULL AND {condition} ON CONFLICT (endpoint_id, event_id) DO NOTHING"""


def write_dead_letters(tx: Tx, ended: Sequence[Ended], now: datetime) -> set[int]:
    """Queue these events at the webhooks that want them; return the keys of those webhooks.

    One that gets the event anyway gets it once. Where somebody keeps a webhook's state row locked, its alarm
    is set by the next tick.
    """
    lost = [each for each in ended if each.error not in _LEFT_OUT]
    if not lost:
        return set()
    condition, values = tx.dialect.among("e.id", sorted({each.endpoint_id for each in lost}))
    tx.execute(_TARGETS.format(condition), values)
    targets = {key: (public_id, target) for key, public_id, target in tx.rows()}
    letters = []
    for each in lost:
        if each.endpoint_id in targets:
            public_id, target = targets[each.endpoint_id]
            note = {
                "webhookid": public_id,
                "webhookerror": each.error or each.state,
                "webhookattempts": each.attempts,
            }
            letters.append((each.delivery_id, target, dumps(note)))
    if not letters:
        return set()
    wanted = {target for _, target, _ in letters}
    ring(replace(tx, skip=True), wanted, now)
    item, params = tx.dialect.values(_LETTERS, sorted(letters))
    condition, ids = tx.dialect.among("d.id", [letter[0] for letter in letters])
    moment = tx.dialect.time(now)
    statement = _WRITE.format(now="%s", letters=item, condition=condition)
    tx.execute(statement, [moment, moment, moment, *params, *ids])
    return wanted
