"""SQL differences between PostgreSQL and SQLite for the delivery pipeline's raw queries.

The shared part of each statement is written where it is used. SQLite stores datetimes and UUIDs as text, so
pass parameters through `adapt_datetime()` and `adapt_uuid()`, and read datetimes with `parse_datetime()`.
"""

from collections.abc import Callable, Collection, Hashable, Iterable, Sequence
from datetime import UTC, datetime
from json import dumps
from typing import Any, Protocol
from uuid import UUID

from django.db.models import Model


def format_array_literal(column_type: str, values: Iterable[Any]) -> str:
    """Return the array literal of values for a column of PostgreSQL type `column_type`; None becomes NULL.

    Raises KeyError for a type that has no entry here.
    """
    format_value, values = _FORMATTERS[column_type], list(values)
    if len(values) > 1 and values[0] == values[-1] and values.count(values[0]) == len(values):
        # Most columns of a batch have the same value in every row.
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
    try_lock_sql: str
    supports_batch_queries: bool  # Whether a single statement can select, update and return many rows.
    # The column that identifies an outbox entry's transaction, and a query for the transactions that have
    # finished. Fan-out compares them to decide whether an event predates an endpoint.
    transaction_id_column: str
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

    def values_table(self, types: dict[str, str], rows: Sequence[Row]) -> tuple[str, list[Any]]:
        """Return a FROM item `v` with the columns of `types`, and its parameters."""

    def replace_first_sql(self, column: str, old: str, new: str) -> str:
        """Return the expression for a UTF-8 binary column with its first `old` replaced by `new`.

        Both are SQL text expressions, and the column must contain `old`.
        """

    def timestamp_text_sql(self, column: str) -> str:
        """Return SQL that reads a timestamp as text, to pass it back to `adapt_datetime()` unparsed."""

    def epoch_sql(self, column: str) -> str:
        """Return SQL that reads a timestamp as Unix time, which is much cheaper to parse than a datetime."""

    def timeouts_sql(self, *, durable: bool, short_lock_timeout: bool = False) -> str:
        """Return the statements that set a transaction's timeouts, or "" if none are needed.

        If `durable` is false, the commit does not wait for the disk.
        """

    def statement_timeout_sql(self, seconds: float) -> str:
        """Return SQL that sets the transaction's statement timeout, or "" if that is not supported."""


# Up to this many strings are looked up individually. For more, expanding the JSON array is cheaper.
MAX_INDIVIDUAL_LOOKUPS = 8


class PostgreSQL:
    """Passes batches as arrays, so the SQL text is the same for every batch size."""

    now_sql = "clock_timestamp()"
    elapsed_sql = "extract(epoch FROM clock_timestamp() - statement_timestamp())"
    row_lock_sql = "FOR NO KEY UPDATE"
    skip_locked_sql = "SKIP LOCKED"
    try_lock_sql = "FOR UPDATE SKIP LOCKED"
    supports_batch_queries = True
    transaction_id_column = "transaction_id"
    # Include the current transaction among those in progress, regardless of when it got its ID.
    snapshot_sql = "SELECT txid_current_snapshot()::text || ',' || txid_current()"

    def in_condition(self, column: str, values: Collection[Any]) -> tuple[str, list[Any]]:
        if not values:
            return "FALSE", []
        kind = "text" if any(isinstance(value, str) for value in values) else "bigint"
        return f"{column} = ANY(%s::{kind}[])", [format_array_literal(kind, values)]

    def in_subquery_sql(self, column: str, subquery: str) -> str:
        return f"{column} = ANY(ARRAY({subquery}))"

    def filter_json_array(self, column: str, values: Collection[str]) -> tuple[str, list[Any]]:
        if len(values) <= MAX_INDIVIDUAL_LOOKUPS:
            array_literal = format_array_literal("text", values)
            items = f"unnest(%s::text[]) item WHERE jsonb_exists({column}, item)"
        else:
            array_literal = format_array_literal("jsonb", map(dumps, values))
            # `IS TRUE` keeps this a hashed subquery. Without it, the list is scanned once per item.
            among = "item IN (SELECT unnest(%s::jsonb[]))"
            items = f"jsonb_array_elements({column}) item WHERE ({among}) IS TRUE"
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
        arrays = ", ".join(f"%s::{kind}[]" for kind in types.values())
        sql = f"INSERT INTO {table} ({', '.join(types)}) SELECT * FROM unnest({arrays}) {suffix}"
        cursor.execute(sql, _build_column_arrays(types, rows))

    def values_table(self, types: dict[str, str], rows: Sequence[Row]) -> tuple[str, list[Any]]:
        if len(rows) == 1:  # PostgreSQL then needs no join.
            columns = ", ".join(f"%s::{kind} AS {name}" for name, kind in types.items())
            return f"(SELECT {columns}) AS v", list(rows[0])
        arrays = ", ".join(f"%s::{kind}[]" for kind in types.values())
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
        format_array_literal(kind, column)
        for kind, column in zip(types.values(), zip(*rows, strict=True), strict=True)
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


class SQLite:
    """Needs no row locks, because BEGIN IMMEDIATE allows only one writer at a time."""

    now_sql = "NULL"
    elapsed_sql = "0"
    row_lock_sql = ""
    skip_locked_sql = ""
    try_lock_sql = ""
    supports_batch_queries = False
    # With a single writer, primary keys are assigned in commit order.
    transaction_id_column = "id"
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

    `columns` is a comma-separated list, such as `id, state`.
    """
    fields = {name: model._meta.get_field(name) for name in columns.replace(",", " ").split()}
    return {
        f'"{name}"': _COLUMN_TYPES.get(field.get_internal_type(), "bigint") for name, field in fields.items()
    }


_DIALECTS: dict[str, Dialect] = {"postgresql": PostgreSQL(), "sqlite": SQLite()}


def get_dialect(connection: Any) -> Dialect:
    """Return the dialect for a Django connection. A system check rejects unsupported vendors."""
    return _DIALECTS[connection.vendor]
