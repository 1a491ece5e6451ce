"""The SQL dialect for an outbox in MySQL or MariaDB.

Times are stored in UTC, in columns without a time zone. No statement depends on the session's time zone.
"""

from collections.abc import Collection, Mapping, Sequence
from typing import Any

from django.db import IntegrityError

from ..mysql.errors import DUPLICATE_KEY, get_error_number
from .base import Dialect, Fragment, Row

# The limits of a snapshot, which is stored with each endpoint. Entries beyond them count as uncommitted.
MAX_SNAPSHOT_ENTRIES = 100_000
MAX_SNAPSHOT_RANGES = 200


class MySQL(Dialect):
    """The MySQL and MariaDB dialect. See `Dialect` for the meaning of each member."""

    now_sql = "UTC_TIMESTAMP(6)"
    row_lock_sql = "FOR UPDATE"
    has_delivery_tables = False
    supports_returning = False
    supports_recursive_scans = False
    # InnoDB locks each row that it scans. Without the hint, it scans the whole table if the table is small,
    # and therefore waits for every open transaction that has emitted an event.
    outbox_by_id_sql = "webhooks_app_outboxentry FORCE INDEX (webhooks_outbox_id)"
    pending_outbox_sql = "webhooks_app_outboxentry FORCE INDEX (webhooks_outbox_by_tenant)"
    # Transaction IDs are not available, and entry IDs are not assigned in commit order. A snapshot therefore
    # lists the committed entries that await fan-out, as a JSON array of `[first ID, last ID]` ranges.
    snapshot_sql = f"""
        SELECT COALESCE(CAST(JSON_ARRAYAGG(JSON_ARRAY(first_id, last_id)) AS CHAR), '[]')
        FROM (
            SELECT min(id) AS first_id, max(id) AS last_id
            FROM (
                SELECT id, id - ROW_NUMBER() OVER (ORDER BY id) AS missing
                FROM (
                    SELECT id
                    FROM webhooks_app_outboxentry
                    WHERE dispatched_at IS NULL
                    LIMIT {MAX_SNAPSHOT_ENTRIES}
                ) AS waiting
            ) AS numbered
            GROUP BY missing
            ORDER BY count(*) DESC
            LIMIT {MAX_SNAPSHOT_RANGES}
        ) AS ranges
    """

    def _list_columns(self, names: Collection[str]) -> str:
        return ", ".join(names).replace('"', "`")

    def try_insert(
        self, cursor: Any, table: str, types: Mapping[str, str], rows: Sequence[Row], *, key: str
    ) -> bool:
        # INSERT IGNORE is not an alternative, because it would also truncate invalid values.
        try:
            self.insert(cursor, table, types, rows)
        except IntegrityError as error:
            if get_error_number(error) != DUPLICATE_KEY:
                raise
            return False
        return True

    def values_table(self, types: Mapping[str, str], rows: Sequence[Row]) -> Fragment:
        select = "SELECT " + self._list_columns([f"%s AS {name}" for name in types])
        union = Fragment.repeat(select, self._adapt_rows(types, rows), " UNION ALL ")
        return Fragment(f"({union.sql}) AS v", union.params)

    def update_outbox_sql(self, assignments: str, source: str, condition: str) -> str:
        return f"UPDATE {source} STRAIGHT_JOIN {self.outbox_by_id_sql} SET {assignments} WHERE {condition}"

    def delete_from_outbox(self, ids: Collection[int]) -> Fragment:
        # With `id IN (...)`, DELETE can scan the table despite the hint.
        statement = f"""
            DELETE webhooks_app_outboxentry
            FROM %(ids)s
            STRAIGHT_JOIN {self.outbox_by_id_sql}
            WHERE id = v.entry_id
        """
        rows = [(entry_id,) for entry_id in ids]
        return self.bind(statement, {"ids": self.values_table({"entry_id": "bigint"}, rows)})

    def concat_sql(self, first: str, second: str) -> str:
        return f"CONCAT({first}, {second})"

    def replace_first_sql(self, column: str, old: str, new: str) -> str:
        old = f"CAST({old} AS BINARY)"
        return f"INSERT({column}, LOCATE({old}, {column}), LENGTH({old}), CAST({new} AS BINARY))"

    def timestamp_text_sql(self, column: str) -> str:
        return f"CONCAT({column}, '+00:00')"

    def epoch_sql(self, column: str) -> str:
        return f"(TIMESTAMPDIFF(MICROSECOND, '1970-01-01', {column}) / 1e6)"
