"""The SQLite dialect. SQLite stores datetimes and UUIDs as text."""

from collections.abc import Collection, Mapping, Sequence

from .base import Dialect, Fragment, Row, list_placeholders


class SQLite(Dialect):
    """The SQLite dialect. It needs no row locks, because SQLite allows one writer at a time.

    Competing transactions wait if the project uses BEGIN IMMEDIATE, as check W002 advises. Otherwise, one of
    them can fail.
    """

    now_sql = "NULL"
    row_lock_sql = ""
    skip_locked_sql = ""
    try_lock_sql = ""
    # Imitate PostgreSQL's snapshot format, "xmin:xmax:transactions in progress", with entry IDs. With a
    # single writer, they are assigned in commit order.
    snapshot_sql = "SELECT '0:' || (COALESCE(max(id), 0) + 1) || ':' FROM webhooks_app_outboxentry"

    def filter_json_array(self, column: str, values: Collection[str]) -> Fragment:
        query = f"""
            SELECT json_group_array(value)
            FROM json_each({column})
            WHERE type = 'text'
                AND value IN %(values)s
        """
        expression = f"CASE WHEN json_type({column}) = 'array' THEN ({query}) ELSE {column} END"
        return self.bind(expression, {"values": values})

    def values_table(self, types: Mapping[str, str], rows: Sequence[Row]) -> Fragment:
        names = ", ".join(f"column{index} AS {name}" for index, name in enumerate(types, 1))
        values = Fragment.repeat(f"({list_placeholders(types)})", self._adapt_rows(types, rows))
        return Fragment(f"(SELECT {names} FROM (VALUES {values.sql})) AS v", values.params)

    def replace_first_sql(self, column: str, old: str, new: str) -> str:
        old = f"CAST({old} AS BLOB)"
        start = f"instr({column}, {old})"
        before = f"substr({column}, 1, {start} - 1)"
        after = f"substr({column}, {start} + length({old}))"
        return f"CAST({before} || {new} || {after} AS BLOB)"

    def timestamp_text_sql(self, column: str) -> str:
        return f"CAST({column} AS TEXT)"

    def epoch_sql(self, column: str) -> str:
        # SQLite's date functions have millisecond precision at best, but IDs and deadlines use microseconds.
        # The whole seconds (the first 19 characters) and the fraction are therefore converted separately.
        # 2440587.5 is the Julian day of 1970-01-01.
        seconds = f"round((julianday(substr({column}, 1, 19)) - 2440587.5) * 86400.0)"
        return f"({seconds} + CAST('0' || substr({column}, 20) AS REAL))"
