"""SQL differences between PostgreSQL and SQLite for the delivery pipeline's raw queries.

Callers write the part of a statement that is the same for both databases, and get the rest from a `Dialect`.
The dialect in `db.mysql` is used only for queries on the outbox.

SQLite stores datetimes and UUIDs as text. Pass such parameters through `adapt_datetime()` and `adapt_uuid()`,
and read datetimes with `parse_datetime()`.
"""

from collections.abc import Callable, Collection, Hashable, Iterable, Sequence
from datetime import UTC, datetime
from json import dumps
from typing import Any, Protocol
from uuid import UUID

from django.db.models import Model

from .mysql.dialect import MySQL


def format_array_literal(column_type: str, values: Iterable[Any]) -> str:
    """Return a PostgreSQL array literal whose items have the type `column_type`. None becomes NULL.

    Raise KeyError if the type is not in `_FORMATTERS`.
    """
    format_value, values = _FORMATTERS[column_type], list(values)
    if len(values) > 1 and values[0] == values[-1] and values.count(values[0]) == len(values):
        # Most columns of a batch have the same value in every row. Such a value is formatted only once.
        items = ["NULL" if values[0] is None else format_value(values[0])] * len(values)
    else:
        items = ["NULL" if value is None else format_value(value) for value in values]
    return "{" + ",".join(items) + "}"


def _format_text(value: str) -> str:
    if "\\" in value or '"' in value:
        value = value.replace("\\", "\\\\").replace('"', '\\"')
    return f'"{value}"'


def _format_time(value: Any) -> str:
    return f'"{value if isinstance(value, str) else value.isoformat()}"'


def _format_bytes(value: bytes) -> str:
    return f'"\\\\x{value.hex()}"'


def _format_boolean(value: Any) -> str:
    return "t" if value else "f"


_FORMATTERS: dict[str, Callable[[Any], str]] = {
    "bigint": str,
    "int": str,
    "boolean": _format_boolean,
    "double precision": repr,
    "uuid": str,
    "text": _format_text,
    "jsonb": _format_text,
    "timestamptz": _format_time,
    "bytea": _format_bytes,
}


Row = tuple[Any, ...]


class Dialect(Hashable, Protocol):
    """The SQL fragments and value conversions for one database vendor."""

    now_sql: str
    elapsed_sql: str  # Seconds since the statement started.
    row_lock_sql: str
    skip_locked_sql: str
    # Locks the selected rows, and skips those that are already locked.
    try_lock_sql: str
    supports_batch_queries: bool  # Whether a single statement can select, update and return many rows.
    has_delivery_tables: bool  # False if the database can contain only the outbox.
    supports_returning: bool  # Whether INSERT accepts ON CONFLICT and RETURNING.
    supports_recursive_scans: bool  # Whether a recursive query can jump from one index key to the next.
    outbox_by_id_sql: str  # The outbox table, for a statement that locks entries by their `id`.
    pending_outbox_sql: str  # The outbox table, for a query that reads the index of pending entries.
    # The outbox column that identifies the transaction which wrote an entry.
    transaction_id_column: str
    # A query for a snapshot, which records the transactions that have finished. Fan-out compares an entry's
    # transaction with the snapshot stored on an endpoint, to decide whether the event is older than the
    # endpoint.
    snapshot_sql: str

    def in_condition(self, column: str, values: Collection[Any]) -> tuple[str, list[Any]]:
        """Return the condition that `column` is one of `values`, and its parameters."""

    def in_subquery_sql(self, column: str, subquery: str) -> str:
        """Return the condition that `column` is among the few values that a subquery selects."""

    def filter_json_array(self, column: str, values: Collection[str]) -> tuple[str, list[Any]]:
        """Return SQL and parameters that reduce a JSON array column to the strings found in `values`.

        The result is also a JSON array. A column value that is not an array is returned unchanged.
        """

    def adapt_datetime(self, timestamp: datetime | str | None) -> Any:
        """Convert a datetime to a query parameter."""

    def parse_datetime(self, value: Any) -> datetime | None:
        """Convert a result column to an aware datetime."""

    def adapt_uuid(self, value: UUID) -> Any:
        """Return the parameter for a UUID column."""

    def insert(
        self, cursor: Any, table: str, types: dict[str, str], rows: Sequence[Row], *, suffix: str = ""
    ) -> None:
        """Insert rows in order.

        `types` maps column names to PostgreSQL types. `suffix` is appended to the statement.
        """

    def try_insert(
        self, cursor: Any, table: str, types: dict[str, str], rows: Sequence[Row], *, key: str
    ) -> bool:
        """Insert rows in order. Return False if a value of the unique column `key` already exists.

        Some of the other rows may then have been inserted, so the caller must roll back.
        """

    def update_outbox_sql(self, assignments: str, source: str, condition: str) -> str:
        """Return a statement that updates entries by their `id`, with values from a `values_table()`.

        Only one of `assignments` and `source` may have parameters, because their order varies.
        """

    def delete_from_outbox(self, ids: Collection[int]) -> tuple[str, list[Any]]:
        """Return a statement that deletes entries and ends with its WHERE clause, and its parameters."""

    def concat_sql(self, first: str, second: str) -> str:
        """Return the expression that joins two expressions as text."""

    def values_table(self, types: dict[str, str], rows: Sequence[Row]) -> tuple[str, list[Any]]:
        """Return a FROM item `v` with the columns of `types`, and its parameters."""

    def replace_first_sql(self, column: str, old: str, new: str) -> str:
        """Return the expression for a UTF-8 binary column with its first `old` replaced by `new`.

        `old` and `new` are SQL text expressions, and the column must contain `old`.
        """

    def timestamp_text_sql(self, column: str) -> str:
        """Return SQL that reads a timestamp as text. `adapt_datetime()` accepts that text unchanged."""

    def epoch_sql(self, column: str) -> str:
        """Return SQL that reads a timestamp as Unix time, which is much cheaper to parse than a datetime."""

    def timeouts_sql(self, *, durable: bool, short_lock_timeout: bool = False) -> str:
        """Return the statements that set a transaction's timeouts, or "" if none are needed.

        If `durable` is false, the commit does not wait for the disk.
        """

    def statement_timeout_sql(self, seconds: float) -> str:
        """Return SQL that sets the transaction's statement timeout, or "" if that is not supported."""


# `filter_json_array()` looks up each of the wanted strings in the JSON array if there are at most this many.
# With more strings, it is cheaper to expand the array into rows.
MAX_INDIVIDUAL_LOOKUPS = 8


class _CommonSQL:
    """The members that are the same for PostgreSQL and SQLite."""

    has_delivery_tables = True
    supports_returning = True
    supports_recursive_scans = True
    outbox_by_id_sql = "webhooks_app_outboxentry"
    pending_outbox_sql = "webhooks_app_outboxentry"

    def try_insert(
        self: Dialect, cursor: Any, table: str, types: dict[str, str], rows: Sequence[Row], *, key: str
    ) -> bool:
        self.insert(cursor, table, types, rows, suffix=f"ON CONFLICT ({key}) DO NOTHING")
        return bool(cursor.rowcount == len(rows))

    def update_outbox_sql(self, assignments: str, source: str, condition: str) -> str:
        return f"UPDATE webhooks_app_outboxentry SET {assignments} FROM {source} WHERE {condition}"

    def delete_from_outbox(self: Dialect, ids: Collection[int]) -> tuple[str, list[Any]]:
        condition, params = self.in_condition("id", ids)
        return f"DELETE FROM webhooks_app_outboxentry WHERE {condition}", params

    def concat_sql(self, first: str, second: str) -> str:
        return f"{first} || {second}"


class PostgreSQL(_CommonSQL):
    """The PostgreSQL dialect. It passes rows as arrays, so the SQL is the same for any number of rows."""

    now_sql = "clock_timestamp()"
    elapsed_sql = "extract(epoch FROM clock_timestamp() - statement_timestamp())"
    row_lock_sql = "FOR NO KEY UPDATE"
    skip_locked_sql = "SKIP LOCKED"
    try_lock_sql = "FOR UPDATE SKIP LOCKED"
    supports_batch_queries = True
    transaction_id_column = "transaction_id"
    # Add the current transaction to the snapshot's list of transactions in progress. PostgreSQL leaves it
    # out.
    snapshot_sql = "SELECT txid_current_snapshot()::text || ',' || txid_current()"

    def in_condition(self, column: str, values: Collection[Any]) -> tuple[str, list[Any]]:
        if not values:
            return "FALSE", []
        column_type = "text" if any(isinstance(value, str) for value in values) else "bigint"
        return f"{column} = ANY(%s::{column_type}[])", [format_array_literal(column_type, values)]

    def in_subquery_sql(self, column: str, subquery: str) -> str:
        return f"{column} = ANY(ARRAY({subquery}))"

    def filter_json_array(self, column: str, values: Collection[str]) -> tuple[str, list[Any]]:
        if len(values) <= MAX_INDIVIDUAL_LOOKUPS:
            array_literal = format_array_literal("text", values)
            items = f"unnest(%s::text[]) item WHERE jsonb_exists({column}, item)"
        else:
            array_literal = format_array_literal("jsonb", map(dumps, values))
            # `IS TRUE` keeps this a hashed subquery. Without it, the list is scanned once per item.
            is_wanted_sql = "item IN (SELECT unnest(%s::jsonb[]))"
            items = f"jsonb_array_elements({column}) item WHERE ({is_wanted_sql}) IS TRUE"
        query = f"SELECT COALESCE(jsonb_agg(item), '[]') FROM {items}"
        return f"CASE WHEN jsonb_typeof({column}) = 'array' THEN ({query}) ELSE {column} END", [array_literal]

    def adapt_datetime(self, timestamp: datetime | str | None) -> Any:
        return timestamp

    def parse_datetime(self, value: Any) -> datetime | None:
        return value  # type: ignore[no-any-return]

    def adapt_uuid(self, value: UUID) -> Any:
        return value

    def insert(
        self, cursor: Any, table: str, types: dict[str, str], rows: Sequence[Row], *, suffix: str = ""
    ) -> None:
        if len(rows) == 1:
            placeholders = ", ".join(["%s"] * len(types))
            cursor.execute(
                f"INSERT INTO {table} ({', '.join(types)}) VALUES ({placeholders}) {suffix}", rows[0]
            )
            return
        arrays = ", ".join(f"%s::{column_type}[]" for column_type in types.values())
        sql = f"INSERT INTO {table} ({', '.join(types)}) SELECT * FROM unnest({arrays}) {suffix}"
        cursor.execute(sql, _build_column_arrays(types, rows))

    def values_table(self, types: dict[str, str], rows: Sequence[Row]) -> tuple[str, list[Any]]:
        if len(rows) == 1:  # PostgreSQL then needs no join.
            columns = ", ".join(f"%s::{column_type} AS {name}" for name, column_type in types.items())
            return f"(SELECT {columns}) AS v", list(rows[0])
        arrays = ", ".join(f"%s::{column_type}[]" for column_type in types.values())
        return f"unnest({arrays}) AS v({', '.join(types)})", _build_column_arrays(types, rows)

    def replace_first_sql(self, column: str, old: str, new: str) -> str:
        old, new = f"convert_to({old}, 'UTF8')", f"convert_to({new}, 'UTF8')"
        return f"overlay({column} PLACING {new} FROM position({old} IN {column}) FOR length({old}))"

    def timestamp_text_sql(self, column: str) -> str:
        return f"{column}::text"

    def epoch_sql(self, column: str) -> str:
        return f"extract(epoch FROM {column})::float8"

    def timeouts_sql(self, *, durable: bool, short_lock_timeout: bool = False) -> str:
        # Use SET LOCAL. Behind a transaction pooler, a session setting would leak to other clients.
        settings = get_transaction_settings(durable=durable, short_lock_timeout=short_lock_timeout)
        return "; ".join(f"SET LOCAL {name} = '{value}'" for name, value in settings.items())

    def statement_timeout_sql(self, seconds: float) -> str:
        return f"SET LOCAL statement_timeout = {round(seconds * 1000)}"


def _build_column_arrays(types: dict[str, str], rows: Sequence[Row]) -> list[str]:
    return [
        format_array_literal(column_type, column)
        for column_type, column in zip(types.values(), zip(*rows, strict=True), strict=True)
    ]


LOCK_TIMEOUT, SHORT_LOCK_TIMEOUT = "2s", "250ms"
IDLE_TRANSACTION_TIMEOUT = "10s"


def get_transaction_settings(*, durable: bool, short_lock_timeout: bool) -> dict[str, str]:
    """Return the PostgreSQL settings for a short transaction."""
    return {
        "lock_timeout": SHORT_LOCK_TIMEOUT if short_lock_timeout else LOCK_TIMEOUT,
        "idle_in_transaction_session_timeout": IDLE_TRANSACTION_TIMEOUT,
        "statement_timeout": "30s",
        **({} if durable else {"synchronous_commit": "off"}),
    }


class SQLite(_CommonSQL):
    """The SQLite dialect. It needs no row locks, because BEGIN IMMEDIATE allows one writer at a time."""

    now_sql = "NULL"
    elapsed_sql = "0"
    row_lock_sql = ""
    skip_locked_sql = ""
    try_lock_sql = ""
    supports_batch_queries = False
    # With a single writer, primary keys are assigned in commit order.
    transaction_id_column = "id"
    # Imitate PostgreSQL's snapshot format, "xmin:xmax:transactions in progress", with entry IDs.
    snapshot_sql = "SELECT '0:' || (COALESCE(max(id), 0) + 1) || ':' FROM webhooks_app_outboxentry"

    def in_condition(self, column: str, values: Collection[Any]) -> tuple[str, list[Any]]:
        if not values:
            return "FALSE", []
        return f"{column} IN ({', '.join(['%s'] * len(values))})", list(values)

    def in_subquery_sql(self, column: str, subquery: str) -> str:
        return f"{column} IN ({subquery})"

    def filter_json_array(self, column: str, values: Collection[str]) -> tuple[str, list[Any]]:
        condition, parameters = self.in_condition("value", values)
        query = f"SELECT json_group_array(value) FROM json_each({column}) WHERE type = 'text' AND {condition}"
        return f"CASE WHEN json_type({column}) = 'array' THEN ({query}) ELSE {column} END", parameters

    def adapt_datetime(self, timestamp: datetime | str | None) -> Any:
        if isinstance(timestamp, str) and timestamp[19:].strip(".0123456789"):
            # The text has a UTC offset, so it comes from an outbox in another type of database.
            timestamp = datetime.fromisoformat(timestamp)
        if timestamp is None or isinstance(timestamp, str):
            return timestamp
        return str(timestamp.astimezone(UTC).replace(tzinfo=None))

    def parse_datetime(self, value: Any) -> datetime | None:
        if value is None:
            return None
        parsed = value if isinstance(value, datetime) else datetime.fromisoformat(value)
        return parsed.replace(tzinfo=UTC)

    def adapt_uuid(self, value: UUID) -> Any:
        return value.hex

    def insert(
        self, cursor: Any, table: str, types: dict[str, str], rows: Sequence[Row], *, suffix: str = ""
    ) -> None:
        placeholders = ", ".join(["%s"] * len(types))
        cursor.executemany(f"INSERT INTO {table} ({', '.join(types)}) VALUES ({placeholders}) {suffix}", rows)

    def values_table(self, types: dict[str, str], rows: Sequence[Row]) -> tuple[str, list[Any]]:
        names = ", ".join(f"column{index} AS {name}" for index, name in enumerate(types, 1))
        placeholders = ", ".join([f"({', '.join(['%s'] * len(types))})"] * len(rows))
        return f"(SELECT {names} FROM (VALUES {placeholders})) AS v", [value for row in rows for value in row]

    def replace_first_sql(self, column: str, old: str, new: str) -> str:
        text = f"CAST({column} AS TEXT)"
        start = f"instr({text}, {old})"
        before, after = f"substr({text}, 1, {start} - 1)", f"substr({text}, {start} + length({old}))"
        return f"CAST({before} || {new} || {after} AS BLOB)"

    def timestamp_text_sql(self, column: str) -> str:
        return f"CAST({column} AS TEXT)"

    def epoch_sql(self, column: str) -> str:
        # SQLite's date functions have millisecond precision at best, but IDs and deadlines use microseconds.
        # The whole seconds (the first 19 characters) and the fraction are therefore converted separately.
        # 2440587.5 is the Julian day of 1970-01-01.
        seconds = f"round((julianday(substr({column}, 1, 19)) - 2440587.5) * 86400.0)"
        return f"({seconds} + CAST('0' || substr({column}, 20) AS REAL))"

    def timeouts_sql(self, *, durable: bool, short_lock_timeout: bool = False) -> str:
        # The connection's `timeout` option already limits the wait for SQLite's only lock.
        return ""

    def statement_timeout_sql(self, seconds: float) -> str:
        return ""


# PostgreSQL types by Django field type. All other fields are integers.
_COLUMN_TYPES = {
    "BinaryField": "bytea",
    "BooleanField": "boolean",
    "CharField": "text",
    "DateTimeField": "timestamptz",
    "FloatField": "double precision",
    "JSONField": "jsonb",
    "TextField": "text",
    "UUIDField": "uuid",
}


def get_column_types(model: type[Model], columns: str) -> dict[str, str]:
    """Map quoted column names to PostgreSQL types, in the form that `Dialect.values_table()` expects.

    `columns` is a comma-separated list of column names, such as `id, state`.
    """
    fields = {name: model._meta.get_field(name) for name in columns.replace(",", " ").split()}
    return {
        f'"{name}"': _COLUMN_TYPES.get(field.get_internal_type(), "bigint") for name, field in fields.items()
    }


_DIALECTS: dict[str, Dialect] = {"postgresql": PostgreSQL(), "sqlite": SQLite(), "mysql": MySQL()}


def get_dialect(connection: Any) -> Dialect:
    """Return the dialect for a Django connection. A system check rejects unsupported vendors."""
    return _DIALECTS[connection.vendor]
