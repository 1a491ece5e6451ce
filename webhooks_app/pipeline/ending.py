"""Deliveries that end without a request: too late, cancelled, erased, or without an endpoint to send to."""

from collections import Counter
from collections.abc import Collection
from datetime import datetime

from ..db.transactions import Tx
from .operational_events import write_given_up
from .ordering import promote
from .scheduling import ring
from .statistics import count_finished_without_request
from .work import Ended

_END = """UPDATE webhooks_app_delivery SET state = %s, last_error = COALESCE(NULLIF(%s, ''), last_error),
finished_at = %s, due_at = NULL, lease_token = NULL, lease_until = NULL
WHERE {ids} AND state = 'pending' AND (lease_until IS NULL OR lease_until < %s)
RETURNING id, endpoint_id, event_id, state, last_error, attempts, {occurred}, {created}, lane"""


def end_unsent(
    tx: Tx, delivery_ids: Collection[int], now: datetime, *, state: str, error: str = "", at_once: int = 1
) -> tuple[list[Ended], set[int]]:
    """End those of these deliveries that are open and that nobody is sending; the state rows are locked.

    Returns them, and the keys of webhooks that get dead letters of them. Without an `error` the last one
    stands. Where all of a lane are to end, so many of it come due `at_once`.
    """
    if not delivery_ids:
        return [], set()
    condition, ids = tx.dialect.among("id", sorted(delivery_ids))
    moment, epoch = tx.dialect.time(now), tx.dialect.epoch
    tx.execute(
        _END.format(ids=condition, occurred=epoch("occurred_at"), created=epoch("created_at")),
        [str(state), error, moment, *ids, moment],
    )
    rows = tx.rows()
    ended = [Ended(*row[:-1]) for row in rows]
    for endpoint_id, count in sorted(Counter(each.endpoint_id for each in ended).items()):
        tx.execute(
            "UPDATE webhooks_app_endpointstate SET dead_lettered = dead_lettered + %s WHERE endpoint_id = %s",
            [count, endpoint_id],
        )
    count_finished_without_request(tx, ended)
    # What waited behind them in their lanes has its turn.
    lanes = {(row[1], row[-1]) for row in rows if row[-1] is not None}
    ring(tx, promote(tx, lanes, now, most=at_once), now)
    return ended, write_given_up(tx, ended, now)
