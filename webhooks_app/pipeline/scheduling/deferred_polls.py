"""Make endpoints due whose state rows were locked when they got new deliveries. See `DeferredPoll`."""

from dataclasses import replace
from typing import Final

from ...db.transactions import Tx, fetch_rows, run_transaction
from .scheduler_state import get_scheduler_state
from .states import lock_states

HAS_DEFERRED_POLLS_SQL: Final = "EXISTS (SELECT 1 FROM webhooks_app_deferredpoll)"
_READ_ENDPOINT_IDS: Final = "SELECT DISTINCT endpoint_id FROM webhooks_app_deferredpoll"
# The second condition removes the rows of endpoints that no longer exist.
_TAKE_POLLS: Final = """
    DELETE FROM webhooks_app_deferredpoll
    WHERE endpoint_id IN %(ids)s
        OR NOT EXISTS (
            SELECT 1
            FROM webhooks_app_endpointstate s
            WHERE s.endpoint_id = webhooks_app_deferredpoll.endpoint_id
        )
    RETURNING endpoint_id, due_at
"""


def apply_deferred_polls(delivery_alias: str) -> set[int]:
    """Apply the deferred polls of the endpoints that are no longer locked, and return the endpoint IDs."""
    endpoint_ids = [endpoint_id for (endpoint_id,) in fetch_rows(delivery_alias, _READ_ENDPOINT_IDS)]
    if not endpoint_ids:
        return set()
    applied_ids = run_transaction(
        delivery_alias, lambda tx: _apply(tx, endpoint_ids), durable=False, batched=True
    )
    get_scheduler_state().locked_endpoint_ids -= applied_ids
    return applied_ids


def _apply(tx: Tx, endpoint_ids: list[int]) -> set[int]:
    states = lock_states(replace(tx, skip_locked=True), endpoint_ids)
    tx.execute(_TAKE_POLLS, {"ids": states.rows})
    for endpoint_id, stored_time in tx.fetchall():
        if state := states.rows.get(endpoint_id):
            state.due_at = min(filter(None, [state.due_at, tx.dialect.parse_datetime(stored_time)]))
            state.next_at = states.now
    states.save()
    return set(states.rows)
