"""Deliveries that become one object in a bucket: how long they are gathered, and which they are.

The members of an object are noted in their rows (`batch`) before it is written for the first time. After a
lost answer or a crash the same ones go again, and their object is replaced by an equal one.

Invariant: in a lane, the members of one object stand before all other pending rows.
"""

from collections.abc import Sequence
from datetime import datetime
from itertools import accumulate, chain
from math import inf
from typing import Final
from uuid import UUID

from ...conf import current
from ...db.transactions import Tx
from ..admission import Gate
from ..work import BATCH_BYTES, ClaimedDelivery, Unit

# Seconds between two looks at what is gathered: with each new event all others would be read again.
LOOK_EVERY: Final = 5.0
# Seconds before its end at which a delivery leaves that is gathered with others.
HURRY: Final = 5.0
# Endpoints whose gathered events one lease reads: all requests of its worker wait meanwhile.
AT_ONCE: Final = 2


def beyond(most: int, gates: Sequence[Gate], turn: float) -> list[int]:
    """Return all but `most` of these endpoints that make objects; `turn` in [0, 1) says which go first."""
    keys = [gate.endpoint_id for gate in gates if gate.gathers is not None and gate.enabled]
    first = int(turn * len(keys))
    return [*keys[first:], *keys[:first]][most:]


def is_gathering(gate: Gate, now: datetime) -> bool:
    """Whether an endpoint's events are gathered, and its alarm rings soon enough for new ones."""
    alarm = gate.state.next_at
    return bool(gate.gathers) and alarm is not None and 0 < (alarm - now).total_seconds() <= LOOK_EVERY


def gathered(gate: Gate, by_priority: Sequence[Sequence[Unit]], now: datetime) -> tuple[Unit, float]:
    """Return what goes together, the oldest first, and the seconds until the next look; 0: it goes now.

    It goes when it is old or many enough. What was tried before has waited already, and nothing waits until
    it is too late.
    """
    units = sorted(chain.from_iterable(by_priority), key=lambda unit: (unit[0].due or 0.0, unit[0].id))
    together = tuple(chain.from_iterable(units))[: gate.together]
    if len(together) == gate.together or any(each.batch or each.attempts for each in together):
        return together, 0.0
    until = min(min(each.started + (gate.gathers or 0), _ends_at(gate, each) - HURRY) for each in together)
    return together, min(max(0.0, until - now.timestamp()), LOOK_EVERY)


def _ends_at(gate: Gate, delivery: ClaimedDelivery) -> float:
    """Return when a delivery ends unless it is sent before."""
    life, window = gate.policy.time_to_live, gate.policy.window
    return min(
        delivery.expires or inf,
        inf if life is None else delivery.started + life,
        inf if window is None else delivery.started + delivery.held + window,
    )


# A body that is in another database, or is put together from its original, counts as the largest there is.
_LINES: Final = """SELECT d.id, COALESCE(length(e.body), length(o.body), %s) FROM webhooks_app_delivery d
LEFT JOIN webhooks_app_event e ON e.id = d.event_id
LEFT JOIN webhooks_app_outboxentry o ON o.id = e.outbox_id AND e.outbox_alias = %s
WHERE {} ORDER BY d.position, d.id"""


def fix_members(tx: Tx, unit: Unit, batch: UUID) -> Unit:
    """Make a new object of as many of these deliveries as fit; return them in the order of its lines.

    One that is repeated stays as it is.
    """
    if unit[0].batch is not None or unit[0].is_ping:
        return unit
    by_id = {delivery.id: delivery for delivery in unit}
    condition, ids = tx.dialect.among("d.id", sorted(by_id))
    tx.execute(_LINES.format(condition), [current().MAX_BODY_BYTES, tx.alias, *ids])
    lines = tx.rows()
    fitting = sum(total <= BATCH_BYTES for total in accumulate(size for _, size in lines))
    members = [key for key, _ in lines[: max(1, fitting)]]
    condition, ids = tx.dialect.among("id", sorted(members))
    tx.execute(
        f"UPDATE webhooks_app_delivery SET batch = %s WHERE {condition}", [tx.dialect.uuid(batch), *ids]
    )
    return tuple(by_id[key] for key in members)
