"""The PostgreSQL dialect. It passes rows as arrays, so the SQL is the same for any number of rows."""

from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from datetime import datetime
from functools import lru_cache
from json import dumps, loads
from typing import Any

from ...core.compression import BODY_VERSION, SAVING_BYTES, compress_body, compress_headers
from ...core.ids import stringify_id
from .base import Dialect, Fragment, Row, Table, list_placeholders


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
    if type(value) is not str:  # A subclass can format itself as other text.
        value = str(stringify_id(value))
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


# `filter_json_array()` looks up each of the wanted strings in the JSON array if there are at most this many.
# With more strings, it is cheaper to expand the array into rows.
MAX_INDIVIDUAL_LOOKUPS = 8


class PostgreSQL(Dialect):
    """See `Dialect` for the meaning of each member."""

    now_sql = "clock_timestamp()"
    row_lock_sql = "FOR NO KEY UPDATE"
    # For a plain `=`, the planner can read a whole index of a tiny table, and keep that plan as it grows.
    lookup_sql = r"ANY(ARRAY[\1])"
    supports_modifying_ctes = True
    keeps_dead_rows = True
    transaction_id_column = "transaction_id"
    # Add the current transaction to the snapshot's list of transactions in progress. PostgreSQL leaves it
    # out.
    snapshot_sql = "SELECT txid_current_snapshot()::text || ',' || txid_current()"

    def bind_for_each(self, query: str, params: Mapping[str, Any], *tables: Table) -> list[Fragment]:
        sources = [_unnest(types, rows, f"keys{index}") for index, (types, rows) in enumerate(tables)]
        columns = {
            name: Fragment(f"keys{index}.{name}") for index, (types, _) in enumerate(tables) for name in types
        }
        subquery = self.bind(query, {**params, **columns})
        keys_sql = " CROSS JOIN ".join(source.sql for source in sources)
        sql = f"SELECT found.* FROM {keys_sql} CROSS JOIN LATERAL ({subquery.sql}) AS found"
        return [Fragment(sql, [value for part in (*sources, subquery) for value in part.params])]

    def in_condition(self, column: str, values: Collection[Any]) -> Fragment:
        if not values:
            return Fragment("FALSE")
        items = sorted(values)
        column_type = "text" if isinstance(items[0], str) else "bigint"
        return Fragment(f"{column} = ANY(%s::{column_type}[])", [format_array_literal(column_type, items)])

    def in_subquery_sql(self, column: str, subquery: str) -> str:
        return f"{column} = ANY(ARRAY({subquery}))"

    def join_one_sql(self, table: str, alias: str, condition: str) -> str:
        return f"CROSS JOIN LATERAL (SELECT * FROM {table} WHERE {condition} LIMIT 1) {alias}"

    def busy_row_sql(self, table: str, key: str, value: str) -> str:
        # An index lists a row's versions by their place in the table, so the current one is at or near the
        # end. With `=`, PostgreSQL would drop the ORDER BY and scan forward.
        return f"FROM {table} WHERE {key} BETWEEN {value} AND {value} ORDER BY {key} DESC LIMIT 1"

    def lock_busy_rows(
        self, table: str, key: str, values: Collection[Any], *, columns: str, lock_clause: str
    ) -> Fragment:
        column_type = "text" if any(isinstance(value, str) for value in values) else "bigint"
        row = self.busy_row_sql(table, key, "wanted.value")
        query = f"""
            SELECT found.*
            FROM (SELECT unnest(%s::{column_type}[]) AS value ORDER BY 1) AS wanted
            CROSS JOIN LATERAL (
                SELECT {columns}
                {row}
                {lock_clause}
            ) AS found
        """
        return Fragment(query, [format_array_literal(column_type, set(values))])

    def is_busy_row_sql(self, table: str, key: str, value: str, *, lock_clause: str = "") -> str:
        row = self.busy_row_sql(f"{table} busy", f"busy.{key}", value)
        return f"{table}.ctid = (SELECT busy.ctid {row} {lock_clause})"

    def lock_and_update_sql(
        self, table: str, key: str, assignments: str, *, rows: str, only_if: str, lock_clause: str
    ) -> str:
        return f"""
            WITH locked AS MATERIALIZED (
                SELECT {key}, {only_if} AS needs_update
                FROM {table}
                WHERE {rows}
                ORDER BY {key}
                {lock_clause}
            ),
            updated AS (
                UPDATE {table} t
                SET {assignments}
                FROM locked
                WHERE locked.needs_update
                    AND t.{key} = LOOKUP(locked.{key})
            )
            SELECT {key}
            FROM locked
        """

    def filter_json_array(self, column: str, values: Collection[str]) -> Fragment:
        if len(values) <= MAX_INDIVIDUAL_LOOKUPS:
            array_literal = format_array_literal("text", values)
            items = f"unnest(%s::text[]) item WHERE jsonb_exists({column}, item)"
        else:
            array_literal = format_array_literal("jsonb", map(dumps, values))
            # `IS TRUE` keeps this a hashed subquery. Without it, the list is scanned once per item.
            is_wanted_sql = "item IN (SELECT unnest(%s::jsonb[]))"
            items = f"jsonb_array_elements({column}) item WHERE ({is_wanted_sql}) IS TRUE"
        query = f"SELECT COALESCE(jsonb_agg(item), '[]') FROM {items}"
        expression = f"CASE WHEN jsonb_typeof({column}) = 'array' THEN ({query}) ELSE {column} END"
        return Fragment(expression, [array_literal])

    def adapt_values(self, values: Sequence[Any]) -> Sequence[Any]:
        return values

    def adapt_datetime(self, timestamp: datetime | str | None) -> Any:
        return timestamp

    def parse_datetime(self, value: Any) -> datetime | None:
        return value  # type: ignore[no-any-return]

    def get_parser(self, column_type: str) -> Callable[[Any], Any] | None:
        return loads if column_type == "jsonb" else None

    def insert(
        self, cursor: Any, table: str, types: Mapping[str, str], rows: Sequence[Row], *, suffix: str = ""
    ) -> None:
        if len(rows) == 1:
            source = Fragment(f"VALUES ({list_placeholders(types)})", rows[0])
        else:
            arrays = _unnest(types, rows, "v")
            source = Fragment(f"SELECT * FROM {arrays.sql}", arrays.params)
        cursor.execute(f"INSERT INTO {table} ({', '.join(types)}) {source.sql} {suffix}", source.params)

    def values_table(self, types: Mapping[str, str], rows: Sequence[Row]) -> Fragment:
        if len(rows) == 1:  # PostgreSQL then needs no join.
            columns = ", ".join(f"%s::{column_type} AS {name}" for name, column_type in types.items())
            return Fragment(f"(SELECT {columns}) AS v", rows[0])
        return _unnest(types, rows, "v")

    def encode_body(self, parts: tuple[bytes, bytes]) -> tuple[bytes, bytes]:
        return compress_body(parts)

    # The result is cached, because a receiver's headers rarely change within a second.
    encode_headers = staticmethod(lru_cache(maxsize=256)(compress_headers))

    def envelope_size_sql(self, column: str) -> str:
        # Each mention of the column's content costs a TOAST lookup. The pattern gives NULL for a plain body.
        start = f"encode(substring({column} FOR {1 + SAVING_BYTES}), 'hex')"
        digits = f"substring({start} FROM '^{BODY_VERSION:02x}(.*)')"
        return f"length({column}) + COALESCE(('x' || {digits})::bit({8 * SAVING_BYTES})::integer, 0)"

    def replace_first_sql(self, column: str, old: str, new: str) -> str:
        old, new = f"convert_to({old}, 'UTF8')", f"convert_to({new}, 'UTF8')"
        return f"overlay({column} PLACING {new} FROM position({old} IN {column}) FOR length({old}))"

    def timestamp_text_sql(self, column: str) -> str:
        return f"{column}::text"

    def epoch_sql(self, column: str) -> str:
        return f"date_part('epoch', {column})"  # extract() takes a slow detour through `numeric`.

    def timeouts_sql(self, *, durable: bool, short_lock_timeout: bool = False) -> str:
        settings = get_transaction_settings(durable=durable, short_lock_timeout=short_lock_timeout)
        return format_local_settings(settings)

    def statement_timeout_sql(self, seconds: float) -> str:
        return f"SET LOCAL statement_timeout = {round(seconds * 1000)}"


def _unnest(types: Mapping[str, str], rows: Sequence[Row], alias: str) -> Fragment:
    """Return a FROM item that has one array parameter for each column."""
    placeholders = ", ".join(f"%s::{column_type}[]" for column_type in types.values())
    columns = zip(types.values(), zip(*rows, strict=True), strict=True)
    arrays = [format_array_literal(column_type, column) for column_type, column in columns]
    return Fragment(f"unnest({placeholders}) AS {alias}({', '.join(types)})", arrays)


LOCK_TIMEOUT = "2s"
SHORT_LOCK_TIMEOUT = "250ms"
IDLE_TRANSACTION_TIMEOUT = "10s"


def format_local_settings(settings: Mapping[str, str]) -> str:
    """Return the statements that change settings until the transaction ends."""
    # Use SET LOCAL. Behind a transaction pooler, a session setting would leak to other clients.
    return "; ".join(f"SET LOCAL {name} = '{value}'" for name, value in settings.items())


def get_transaction_settings(*, durable: bool, short_lock_timeout: bool) -> dict[str, str]:
    """Return the PostgreSQL settings for a short transaction."""
    return {
        "lock_timeout": SHORT_LOCK_TIMEOUT if short_lock_timeout else LOCK_TIMEOUT,
        "idle_in_transaction_session_timeout": IDLE_TRANSACTION_TIMEOUT,
        "statement_timeout": "30s",
        **({} if durable else {"synchronous_commit": "off"}),
    }
