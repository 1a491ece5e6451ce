"""The SQL dialect for an outbox in MySQL or MariaDB.

Times are stored in UTC, in columns without a time zone. No statement depends on the session's time zone.
"""

from collections.abc import Collection, Sequence
from datetime import UTC, datetime
from typing import Any
from uuid import UUID

from django.db import IntegrityError

from .errors import DUPLICATE_KEY, get_error_number

# The limits of a snapshot, which is stored with each endpoint. Entries beyond them count as uncommitted.
MAX_SNAPSHOT_ENTRIES = 100_000
MAX_SNAPSHOT_RANGES = 200


class MySQL:
    """The MySQL and MariaDB dialect. See `Dialect` for the meaning of each member."""

    now_sql = "UTC_TIMESTAMP(6)"
    elapsed_sql = "0"
    row_lock_sql = "FOR UPDATE"
    skip_locked_sql = "SKIP LOCKED"
    try_lock_sql = "FOR UPDATE SKIP LOCKED"
    supports_batch_queries = False
    has_delivery_tables = False
    supports_returning = False
    supports_recursive_scans = False
    # InnoDB locks each row that it scans. Without the hint, it scans the whole table if the table is small,
    # and therefore waits for every open transaction that has emitted an event.
    outbox_by_id_sql = "webhooks_app_outboxentry FORCE INDEX (webhooks_outbox_id)"
    pending_outbox_sql = "webhooks_app_outboxentry FORCE INDEX (webhooks_outbox_by_tenant)"
    # Transaction IDs are not available, and entry IDs are not assigned in commit order. A snapshot therefore
    # lists the committed entries that await fan-out, as a JSON array of `[first ID, last ID]` ranges.
    transaction_id_column = "id"
    snapshot_sql = f"""SELECT COALESCE(CAST(JSON_ARRAYAGG(JSON_ARRAY(first_id, last_id)) AS CHAR), '[]') FROM
    (SELECT min(id) AS first_id, max(id) AS last_id FROM
    (SELECT id, id - ROW_NUMBER() OVER (ORDER BY id) AS missing FROM
    (SELECT id FROM webhooks_app_outboxentry WHERE dispatched_at IS NULL LIMIT {MAX_SNAPSHOT_ENTRIES})
    AS waiting) AS numbered GROUP BY missing ORDER BY count(*) DESC LIMIT {MAX_SNAPSHOT_RANGES}) AS ranges"""

    def in_condition(self, column: str, values: Collection[Any]) -> tuple[str, list[Any]]:
        if not values:
            return "FALSE", []
        return f"{column} IN ({', '.join(['%s'] * len(values))})", list(values)

    def in_subquery_sql(self, column: str, subquery: str) -> str:
        return f"{column} IN ({subquery})"

    def filter_json_array(self, column: str, values: Collection[str]) -> tuple[str, list[Any]]:
        raise NotImplementedError("The outbox has no JSON columns.")

    def adapt_datetime(self, timestamp: datetime | str | None) -> Any:
        if timestamp is None:
            return None
        parsed = datetime.fromisoformat(timestamp) if isinstance(timestamp, str) else timestamp
        return str(parsed.astimezone(UTC).replace(tzinfo=None))

    def parse_datetime(self, value: Any) -> datetime | None:
        return None if value is None else value.replace(tzinfo=UTC)

    def adapt_uuid(self, value: UUID) -> Any:
        return value.hex

    def insert(
        self,
        cursor: Any,
        table: str,
        types: dict[str, str],
        rows: Sequence[tuple[Any, ...]],
        *,
        suffix: str = "",
    ) -> None:
        columns = ", ".join(types).replace('"', "`")
        placeholders = ", ".join(["%s"] * len(types))
        # The drivers combine the rows into statements that fit into `max_allowed_packet`.
        cursor.executemany(f"INSERT INTO {table} ({columns}) VALUES ({placeholders}) {suffix}", rows)

    def try_insert(
        self, cursor: Any, table: str, types: dict[str, str], rows: Sequence[tuple[Any, ...]], *, key: str
    ) -> bool:
        # INSERT IGNORE is not an alternative, because it would also truncate invalid values.
        try:
            self.insert(cursor, table, types, rows)
        except IntegrityError as error:
            if get_error_number(error) != DUPLICATE_KEY:
                raise
            return False
        return True

    def values_table(self, types: dict[str, str], rows: Sequence[tuple[Any, ...]]) -> tuple[str, list[Any]]:
        select = "SELECT " + ", ".join(f"%s AS {name}" for name in types).replace('"', "`")
        return f"({' UNION ALL '.join([select] * len(rows))}) AS v", [value for row in rows for value in row]

    def update_outbox_sql(self, assignments: str, source: str, condition: str) -> str:
        return f"UPDATE {source} STRAIGHT_JOIN {self.outbox_by_id_sql} SET {assignments} WHERE {condition}"

    def delete_from_outbox(self, ids: Collection[int]) -> tuple[str, list[Any]]:
        # With `id IN (...)`, DELETE can scan the table despite the hint.
        source, params = self.values_table({"entry_id": "bigint"}, [(entry_id,) for entry_id in ids])
        tables = f"{source} STRAIGHT_JOIN {self.outbox_by_id_sql}"
        return f"DELETE webhooks_app_outboxentry FROM {tables} WHERE id = v.entry_id", params

    def concat_sql(self, first: str, second: str) -> str:
        return f"CONCAT({first}, {second})"

    def replace_first_sql(self, column: str, old: str, new: str) -> str:
        old = f"CAST({old} AS BINARY)"
        return f"INSERT({column}, LOCATE({old}, {column}), LENGTH({old}), CAST({new} AS BINARY))"

    def timestamp_text_sql(self, column: str) -> str:
        return f"CONCAT({column}, '+00:00')"

    def epoch_sql(self, column: str) -> str:
        return f"(TIMESTAMPDIFF(MICROSECOND, '1970-01-01', {column}) / 1e6)"

    def timeouts_sql(self, *, durable: bool, short_lock_timeout: bool = False) -> str:
        # MySQL has no settings that end with the transaction. See `session.short_transaction()`.
        return ""

    def statement_timeout_sql(self, seconds: float) -> str:
        return ""
