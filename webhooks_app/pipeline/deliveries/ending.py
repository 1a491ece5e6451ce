"""Finish deliveries without sending a request.

A delivery fails in this way when it expires, and when its endpoint is disabled or deleted. It is withdrawn
when a newer event supersedes it, when its endpoint unsubscribes, and when its event is canceled or erased.
"""

from collections import Counter
from collections.abc import Collection
from datetime import datetime

from ...core.states import CANCELLED, FAILED_STATES
from ...db.transactions import Tx
from ..reporting.operational_events import write_failure_events
from ..scheduling.poll_times import mark_endpoints_due
from ..statistics.counts import count_finished_without_request
from ..work import FailedDelivery
from .ordering import schedule_group_heads

# A pending delivery can have the error `event_unavailable` only from before it was replayed. That error is
# not kept, because it would prevent a dead letter.
_FINISH_DELIVERIES = """
    UPDATE webhooks_app_delivery
    SET state = %(state)s,
        last_error = COALESCE(NULLIF(%(error)s, ''), NULLIF(last_error, 'event_unavailable'), ''),
        finished_at = %(now)s,
        due_at = NULL,
        lease_token = NULL,
        lease_until = NULL
    WHERE id IN %(ids)s
        AND state = 'pending'
        AND (lease_until IS NULL OR lease_until < %(now)s)
    RETURNING
        id AS delivery_id,
        endpoint_id,
        event_id,
        state,
        last_error AS error,
        attempts,
        {occurred} AS occurred,
        {created} AS created,
        lane
"""
# A delivery that is pending only because it was replayed remains a success. One that was unsubscribed from
# can still be recovered, so another reason replaces that one.
_WITHDRAW_DELIVERIES = """
    UPDATE webhooks_app_delivery
    SET state = CASE WHEN first_delivered_at IS NULL THEN 'cancelled' ELSE 'delivered' END,
        last_error = CASE WHEN first_delivered_at IS NULL THEN %(reason)s ELSE '' END,
        finished_at = COALESCE(first_delivered_at, %(now)s),
        due_at = NULL,
        lease_token = NULL,
        lease_until = NULL
    WHERE id IN %(ids)s
        AND (
            state = 'pending'
            OR (state IN %(failed_states)s AND first_delivered_at IS NULL)
            OR (last_error = 'unsubscribed' AND last_error <> %(reason)s)
        )
        AND (lease_until IS NULL OR lease_until < %(now)s)
    RETURNING
        id AS delivery_id,
        endpoint_id,
        event_id,
        state,
        '' AS error,
        attempts,
        NULL AS occurred,
        NULL AS created,
        lane
"""


def stop_awaiting_receipts(tx: Tx, delivery_ids: Collection[int], *, status: str) -> None:
    """Give a final status to the attempts of finished deliveries that still await a receipt."""
    if delivery_ids:
        tx.execute(
            """
            UPDATE webhooks_app_attempt
            SET status = %(status)s,
                next_attempt_at = NULL
            WHERE delivery_id IN %(ids)s
                AND status = 'awaiting_receipt'
            """,
            {"status": status, "ids": delivery_ids},
        )


def finish_without_request(
    tx: Tx,
    delivery_ids: Collection[int],
    now: datetime,
    *,
    state: str,
    error: str = "",
    schedule_limit: int = 1,
) -> tuple[list[FailedDelivery], set[int]]:
    """Finish the deliveries that are pending and not in flight. The caller holds the state row locks.

    Args:
        error: the error code to store. If it is empty, each delivery keeps its last error.
        schedule_limit: how many of the next deliveries in each ordering group become due. Pass more than 1 if
            the whole group is going to fail, as at a disabled endpoint.

    Returns:
        The finished deliveries, and the IDs of endpoints that now have dead letters or gap notices due. See
        `write_failure_events()`.
    """
    if not delivery_ids:
        return [], set()
    tx.execute(
        _FINISH_DELIVERIES.format(
            occurred=tx.dialect.epoch_sql("occurred_at"), created=tx.dialect.epoch_sql("created_at")
        ),
        {"state": str(state), "error": error, "now": now, "ids": delivery_ids},
    )
    rows = tx.fetchall()
    failed = [FailedDelivery(*columns) for *columns, _lane in rows]
    # The `dead_lettered` counter includes every delivery that finishes without success.
    for endpoint_id, count in sorted(Counter(delivery.endpoint_id for delivery in failed).items()):
        tx.execute(
            """
            UPDATE webhooks_app_endpointstate
            SET dead_lettered = dead_lettered + %(count)s
            WHERE endpoint_id = %(endpoint)s
            """,
            {"count": count, "endpoint": endpoint_id},
        )
    count_finished_without_request(tx, failed)
    attempted_ids = [delivery.delivery_id for delivery in failed if delivery.attempts]
    stop_awaiting_receipts(tx, attempted_ids, status="failed" if state == CANCELLED else "dead")
    # The next deliveries of their ordering groups become due.
    lanes = {(endpoint_id, lane) for _id, endpoint_id, *_, lane in rows if lane is not None}
    mark_endpoints_due(tx, schedule_group_heads(tx, lanes, now, limit=schedule_limit), now)
    return failed, write_failure_events(tx, failed, now)


def withdraw(tx: Tx, delivery_ids: Collection[int], now: datetime, *, reason: str) -> set[int]:
    """Cancel the pending and the missed deliveries that are not in flight, without reporting a failure.

    `reason` is one of WITHDRAWAL_REASONS. The caller holds the state row locks. Return the changed IDs.
    """
    if not delivery_ids:
        return set()
    tx.execute(
        _WITHDRAW_DELIVERIES,
        {"reason": reason, "now": now, "ids": delivery_ids, "failed_states": FAILED_STATES},
    )
    rows = [(FailedDelivery(*columns), lane) for *columns, lane in tx.fetchall()]
    count_finished_without_request(tx, [row for row, _ in rows if row.state == CANCELLED])
    stop_awaiting_receipts(tx, [row.delivery_id for row, _ in rows if row.attempts], status="failed")
    lanes = {(row.endpoint_id, lane) for row, lane in rows if lane is not None}
    mark_endpoints_due(tx, schedule_group_heads(tx, lanes, now), now)
    return {row.delivery_id for row, _ in rows}
