"""The interface of a dialect, with the SQL that at least two of the databases share."""

import json
import re
from abc import ABC, abstractmethod
from collections.abc import Callable, Collection, Mapping, Sequence
from datetime import UTC, datetime
from functools import lru_cache
from itertools import chain, product
from typing import Any, NamedTuple
from uuid import UUID

type Row = Sequence[Any]
# The parameters of a statement: a mapping for `%(name)s`, or a sequence for `%s`.
type Params = Mapping[str, Any] | Sequence[Any]
# Column names with their PostgreSQL types, and the rows.
type Table = tuple[Mapping[str, str], Sequence[Row]]

_PLACEHOLDER = re.compile(r"(?:([\w.]+)\s+IN\s+)?%\((\w+)\)s")
_LOOKUP = re.compile(r"\bLOOKUP\(((?:[^()]|\([^()]*\))+)\)")


class Fragment(NamedTuple):
    """SQL with positional parameters. As the value of a named parameter, it replaces the placeholder."""

    sql: str
    params: Sequence[Any] = ()

    @classmethod
    def repeat(cls, sql: str, rows: Collection[Row], separator: str = ", ") -> Fragment:
        """Return one copy of `sql` for each row, with the row's values as its parameters."""
        return cls(separator.join([sql] * len(rows)), list(chain.from_iterable(rows)))


@lru_cache(maxsize=1024)
def _split(statement: str, lookup_sql: str) -> tuple[str, list[tuple[str | None, str, str]]]:
    """Return the text before the first placeholder, and each one's `IN` column, name and following text."""
    head, *rest = _PLACEHOLDER.split(_LOOKUP.sub(lookup_sql, statement.lstrip()))
    return head, list(zip(rest[::3], rest[1::3], rest[2::3], strict=True))


class Dialect(ABC):
    """The SQL fragments and value conversions for one database vendor."""

    now_sql: str
    row_lock_sql: str
    skip_locked_sql = "SKIP LOCKED"
    # Locks the selected rows, and skips those that are already locked.
    try_lock_sql = "FOR UPDATE SKIP LOCKED"
    lookup_sql = r"\1"  # The replacement for `LOOKUP(value)`. See `bind()`.
    has_delivery_tables = True  # False if the database can contain only the outbox.
    supports_returning = True  # Whether INSERT accepts ON CONFLICT and RETURNING.
    supports_modifying_ctes = False  # Whether a WITH clause can contain an INSERT.
    supports_recursive_scans = True  # Whether a recursive query can jump from one index key to the next.
    keeps_dead_rows = False  # Whether an old snapshot keeps replaced row versions in the indexes.
    # The outbox table, for a statement that locks entries by their `id`.
    outbox_by_id_sql = "webhooks_app_outboxentry"
    # The outbox table, for a query that reads the index of pending entries.
    pending_outbox_sql = "webhooks_app_outboxentry"
    # The outbox column that identifies the transaction which wrote an entry.
    transaction_id_column = "id"
    # A query for a snapshot, which records the transactions that have finished. Fan-out compares an entry's
    # transaction with the snapshot stored on an endpoint, to decide whether the event is older than the
    # endpoint.
    snapshot_sql: str

    def bind(self, statement: str, params: Params) -> Fragment:
        """Return a statement with positional parameters, in the form that the database's driver accepts.

        `%(name)s` stands for a value or a `Fragment`. `column IN %(name)s` takes a collection of strings or
        integers, which may be empty. To negate it, write `NOT (column IN %(name)s)`.

        In a join, `key = LOOKUP(value)` finds each row in the index on `key`, regardless of statistics.

        Leading whitespace is removed, because `db.batching`, proxies and monitoring tools recognize a
        statement by its first word.
        """
        if isinstance(params, Sequence):
            return Fragment(statement.lstrip(), self.adapt_values(params))
        sql, placeholders = _split(statement, self.lookup_sql)
        values: list[Any] = []
        for column, name, text in placeholders:
            value = self.in_condition(column, params[name]) if column else params[name]
            if type(value) is Fragment:
                sql += value.sql + text
                values += value.params
            else:
                sql += "%s" + text
                values.append(value)
        return Fragment(sql, self.adapt_values(values))

    def bind_for_each(self, query: str, params: Mapping[str, Any], *tables: Table) -> list[Fragment]:
        """Return the statements that run a query for each combination of the rows of `tables`.

        The query refers to the columns of the tables as named parameters.
        """
        names = [name for types, _ in tables for name in types]
        return [
            self.bind(query, {**params, **dict(zip(names, chain(*rows), strict=True))})
            for rows in product(*(rows for _, rows in tables))
        ]

    def adapt_values(self, values: Sequence[Any]) -> Sequence[Any]:
        """Convert datetimes and UUIDs to the text that the database stores."""
        adapted = [self.adapt_datetime(value) if isinstance(value, datetime) else value for value in values]
        return [value.hex if isinstance(value, UUID) else value for value in adapted]

    def adapt_datetime(self, timestamp: datetime | str | None) -> Any:
        """Convert a datetime, or any dialect's `timestamp_text_sql()`, to the form that is stored."""
        if isinstance(timestamp, str) and timestamp[19:].strip(".0123456789"):  # The text has a UTC offset.
            timestamp = datetime.fromisoformat(timestamp)
        if timestamp is None or isinstance(timestamp, str):
            return timestamp
        return str(timestamp.astimezone(UTC).replace(tzinfo=None))

    def parse_datetime(self, value: Any) -> datetime | None:
        """Convert a result column to an aware datetime."""
        if value is None:
            return None
        parsed = value if isinstance(value, datetime) else datetime.fromisoformat(value)
        return parsed.replace(tzinfo=UTC)

    def get_parser(self, column_type: str) -> Callable[[Any], Any] | None:
        """Return the function that converts a column's non-NULL results, if that type needs one."""
        parsers: dict[str, Callable[[Any], Any]] = {
            "boolean": bool,
            "jsonb": json.loads,
            "timestamptz": self.parse_datetime,
            "uuid": UUID,
        }
        return parsers.get(column_type)

    def in_condition(self, column: str, values: Collection[Any]) -> Fragment:
        """Return the condition that `column` is one of `values`."""
        if not values:
            return Fragment("FALSE")
        return Fragment(f"{column} IN ({list_placeholders(values)})", sorted(values))

    def in_subquery_sql(self, column: str, subquery: str) -> str:
        """Return the condition that `column` is among the few values that a subquery selects."""
        return f"{column} IN ({subquery})"

    def join_one_sql(self, table: str, alias: str, condition: str) -> str:
        """Return a join that looks up one row by a unique index, regardless of the table's statistics."""
        return f"JOIN {table} {alias} ON {condition}"

    def busy_row_sql(self, table: str, key: str, value: str) -> str:
        """Return the FROM clause of a query for a busy row, by its unique `key`.

        A busy row is updated so often that it has thousands of versions during a backup. This method and the
        next two find the current version without visiting the others.
        """
        return f"FROM {table} WHERE {key} = {value}"

    def lock_busy_rows(
        self, table: str, key: str, values: Collection[Any], *, columns: str, lock_clause: str
    ) -> Fragment:
        """Return a query that locks and reads busy rows in `key` order."""
        query = f"SELECT {columns} FROM {table} WHERE {key} IN %(values)s ORDER BY {key} {lock_clause}"
        return self.bind(query, {"values": values})

    def is_busy_row_sql(self, table: str, key: str, value: str, *, lock_clause: str = "") -> str:
        """Return the condition with which an UPDATE selects a busy row that the transaction has locked.

        With a `lock_clause`, the statement locks the row itself. If it has to wait for a concurrent update,
        it gets the lock but updates nothing, and must be repeated.
        """
        return f"{table}.{key} = {value}"

    def lock_and_update_sql(
        self, table: str, key: str, assignments: str, *, rows: str, only_if: str, lock_clause: str
    ) -> str:
        """Return a statement that locks the `rows` in `key` order and updates those that meet `only_if`.

        If the database has row locks, the statement returns the key of each row that it locked.
        """
        return f"UPDATE {table} SET {assignments} WHERE {rows} AND ({only_if})"

    def filter_json_array(self, column: str, values: Collection[str]) -> Fragment:
        """Return the expression that reduces a JSON array column to the strings found in `values`.

        The result is also a JSON array. A column value that is not an array is returned unchanged.
        """
        raise NotImplementedError("The outbox has no JSON columns.")

    def insert(
        self, cursor: Any, table: str, types: Mapping[str, str], rows: Sequence[Row], *, suffix: str = ""
    ) -> None:
        """Insert rows in order.

        `types` maps column names to PostgreSQL types. `suffix` is appended to the statement.
        """
        # MySQL's drivers combine the rows into statements that fit into `max_allowed_packet`.
        cursor.executemany(
            f"INSERT INTO {table} ({self._list_columns(types)}) VALUES ({list_placeholders(types)}) {suffix}",
            self._adapt_rows(types, rows),
        )

    def _list_columns(self, names: Collection[str]) -> str:
        return ", ".join(names)

    def _adapt_rows(self, types: Mapping[str, str], rows: Sequence[Row]) -> list[Row]:
        """Convert the values of rows, whose timestamps may be text from an outbox in another database."""
        is_time = [column_type == "timestamptz" for column_type in types.values()]
        return [
            self.adapt_values(
                [self.adapt_datetime(value) if is_time[index] else value for index, value in enumerate(row)]
            )
            for row in rows
        ]

    def try_insert(
        self, cursor: Any, table: str, types: Mapping[str, str], rows: Sequence[Row], *, key: str
    ) -> bool:
        """Insert rows in order. Return False if a value of the unique column `key` already exists.

        Some of the other rows may then have been inserted, so the caller must roll back.
        """
        self.insert(cursor, table, types, rows, suffix=f"ON CONFLICT ({key}) DO NOTHING")
        return bool(cursor.rowcount == len(rows))

    @abstractmethod
    def values_table(self, types: Mapping[str, str], rows: Sequence[Row]) -> Fragment:
        """Return a FROM item `v` with the columns of `types`."""

    def update_outbox_sql(self, assignments: str, source: str, condition: str) -> str:
        """Return a statement that updates entries by their `id`, with values from a `values_table()`."""
        return f"UPDATE webhooks_app_outboxentry SET {assignments} FROM {source} WHERE {condition}"

    def delete_from_outbox(self, ids: Collection[int]) -> Fragment:
        """Return a statement that deletes entries and ends with its WHERE clause."""
        return self.bind("DELETE FROM webhooks_app_outboxentry WHERE id IN %(ids)s", {"ids": ids})

    def encode_body(self, parts: tuple[bytes, bytes]) -> tuple[bytes, bytes]:
        """Return the bytes to store before and after the sequence number, given those of the envelope."""
        return parts

    def encode_headers(self, headers_json: str) -> str:
        """Return the JSON to store for response headers that no query reads."""
        return headers_json

    def envelope_size_sql(self, column: str) -> str:
        """Return the expression for the size of the envelope in a column of stored bodies."""
        return f"length({column})"

    def concat_sql(self, first: str, second: str) -> str:
        """Return the expression that joins two expressions as text."""
        return f"{first} || {second}"

    @abstractmethod
    def replace_first_sql(self, column: str, old: str, new: str) -> str:
        """Return the expression for a binary column with its first `old` replaced by `new`.

        `old` and `new` are SQL text expressions, and the column must contain `old`.
        """

    @abstractmethod
    def timestamp_text_sql(self, column: str) -> str:
        """Return SQL that reads a timestamp as text, which `insert()` accepts in any dialect."""

    @abstractmethod
    def epoch_sql(self, column: str) -> str:
        """Return SQL that reads a timestamp as Unix time, which is much cheaper to parse than a datetime."""

    def timeouts_sql(self, *, durable: bool, short_lock_timeout: bool = False) -> str:
        """Return the statements that set a transaction's timeouts, or "" if it has no such settings.

        If `durable` is false, the commit does not wait for the disk.
        """
        return ""

    def statement_timeout_sql(self, seconds: float) -> str:
        """Return SQL that sets the transaction's statement timeout, or "" if that is not supported."""
        return ""


def list_placeholders(values: Collection[Any]) -> str:
    """Return one positional placeholder for each value, separated by commas."""
    return ", ".join(["%s"] * len(values))
