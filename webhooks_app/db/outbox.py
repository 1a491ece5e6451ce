"""Delete outbox entries without waiting for the transactions that are emitting other events."""

from collections.abc import Collection, Sequence
from typing import Any

from .transactions import Tx, run_transaction

_IDS_PER_STATEMENT = 1_000


def delete_by_id(tx: Tx, ids: Collection[int], condition: str = "TRUE", params: Sequence[Any] = ()) -> int:
    """Delete those of the entries that meet an SQL condition, and return their number.

    `QuerySet.delete()` would pass the payloads to any `pre_delete` receiver, such as an audit log. On MySQL,
    it could also lock the whole table.
    """
    ordered = sorted(ids)
    count = 0
    for start in range(0, len(ordered), _IDS_PER_STATEMENT):
        statement, id_params = tx.dialect.delete_from_outbox(ordered[start : start + _IDS_PER_STATEMENT])
        tx.execute(f"{statement} AND {condition}", [*id_params, *params])
        count += tx.cursor.rowcount
    return count


def delete_entries_if(alias: str, ids: Collection[int], condition: str) -> int:
    """Run `delete_by_id()` in a short transaction of its own."""
    return run_transaction(alias, lambda tx: delete_by_id(tx, ids, condition)) if ids else 0
