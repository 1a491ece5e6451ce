"""Allocate `Delivery.position`, which determines the order of the deliveries in an ordering group.

Fan-out takes its positions from a counter that all endpoints share. The counter stays locked until the
fan-out commits, so positions increase in commit order.

A replay can run in a long transaction of the project, so it must not lock the counter. Each fan-out therefore
leaves a gap before its positions. A replay only reads the counter, and uses the second half of the gap that
the next fan-out will leave. Its deliveries then follow all earlier ones and precede all later ones. Replays
of one endpoint cannot collide, because each holds the lock on the endpoint's state row.

Workers of version 0.3.0 and earlier leave no gap. While a replay's transaction is open, they use the first
half of the gap. After the commit, the replay advances the counter past its own positions.
"""

from collections.abc import Collection
from functools import partial
from typing import Final

from django.db import transaction

from ...db.locks import add_to_lock_value, read_lock_value
from ...db.transactions import Tx, run_transaction
from .ordering import Lane, read_last_position

COUNTER_NAME: Final = "position"
# At 300 fan-outs per second, the counter lasts for more than 400 years.
GAP: Final = 1 << 20


def reserve_positions(tx: Tx, count: int) -> int:
    """Reserve `count` consecutive positions and return the first. This locks the counter."""
    return add_to_lock_value(tx, COUNTER_NAME, GAP + count) - count + 1


def take_gap_positions(tx: Tx, lanes: Collection[Lane], count: int) -> int:
    """Return the first of `count` consecutive positions at the end of one endpoint's ordering groups.

    The caller holds the lock on the endpoint's state row. No other lock is taken.
    """
    middle_of_gap = read_lock_value(tx, COUNTER_NAME) + GAP // 2
    transaction.on_commit(partial(_advance_counter, tx.alias, count), using=tx.alias, robust=True)
    return max(middle_of_gap, read_last_position(tx, lanes)) + 1


def _advance_counter(alias: str, count: int) -> None:
    run_transaction(alias, partial(reserve_positions, count=count), durable=False, skip_locked=True)
