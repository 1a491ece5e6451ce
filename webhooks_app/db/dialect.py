"""What PostgreSQL and SQLite say differently in the statements of the path.

Everything else of a statement is written once, where it is used. Values go in through `time` and `uuid` and
come out through `moment`, because SQLite keeps both as text.
"""

from collections.abc import Callable, Collection, Iterable, Sequence
from datetime import UTC, datetime
from json import dumps
from typing import Any, Protocol
from uuid import UUID

from django.db.models import Model


def literal(kind: str, values: Iterable[Any]) -> str:
    """Return the array literal of values for a column of PostgreSQL type `kind`; None becomes NULL.

    Raises KeyError for a type that has no entry here.
    """
    write = _WRITERS[kind]
    return "{" + ",".join(["NULL" if value is None else write(value) for value in values]) + "}"


def _text(value: str) -> str:
    if "\\" in value or '"' in value:
        value = value.replace("\\", "\\\\").replace('"', '\\"')
    return f'"{value}"'


def _time(value: Any) -> str:
    return f'"{value if isinstance(value, str) else value.isoformat()}"'


def _bytes(value: bytes) -> str:
    return f'"\\\\x{value.hex()}"'


def _boolean(value: Any) -> str:
    return "t" if value else "f"


_WRITERS: dict[str, Callable[[Any], str]] = {
    "bigint": str,
    "int": str,
    "boolean": _boolean,
    "double precision": repr,
    "uuid": str,
    "text": _text,
    "jsonb": _text,
    "timestamptz": _time,
    "bytea": _bytes,
}


Row = tuple[Any, ...]


class Dialect(Protocol):
    """One database's way of saying it."""

    now_sql: str
    took_sql: str  # seconds since the statement began
    lock_row: str
    skip_locked: str
    try_lock: str
    at_once: bool  # whether one statement can ask about many rows, write them and return them
    # An outbox entry's transaction, and a query for those that have ended (see `fan_out.match.had_ended`).
    transaction: str
    snapshot: str

    def among(self, column: str, values: Collection[Any]) -> tuple[str, list[Any]]:
        """Return the condition that `column` is one of `values`, and its parameters."""

    def texts_among(self, column: str, values: Collection[str]) -> tuple[str, list[Any]]:
        """Return the expression for those texts of a JSON list that are among `values`, and its parameters.

        It is a JSON list too; what is no list is returned as it is.
        """

    def time(self, moment: datetime | str | None) -> Any:
        """Return the parameter for a moment."""

    def moment(self, value: Any) -> datetime | None:
        """Return the aware moment of a result column."""

    def uuid(self, value: UUID) -> Any:
        """Return the parameter for a UUID column."""

    def insert(
        self, cursor: Any, table: str, types: dict[str, str], rows: Sequence[Row], *, tail: str = ""
    ) -> None:
        """Insert rows in their order; `types` maps columns to PostgreSQL types, `tail` ends the statement."""

    def values(self, types: dict[str, str], rows: Sequence[Row]) -> tuple[str, list[Any]]:
        """Return a FROM item `v` with the columns of `types`, and its parameters."""

    def replace_first(self, column: str, old: str, new: str) -> str:
        """Return the expression for a UTF-8 binary column with its first `old` replaced by `new`.

        Both are SQL text expressions, and the column must contain `old`.
        """

    def carried(self, column: str) -> str:
        """Return the expression for a moment that is only passed on: as text, which `time` lets through."""

    def epoch(self, column: str) -> str:
        """Return the expression for a moment as seconds since 1970: much cheaper to read than a timestamp."""

    def limits(self, *, durable: bool, brief: bool = False) -> str:
        """Return the statements that bound a transaction's waits, "" for none.

        Without `durable` its commit reaches the disk with the next one. `brief`: locks are soon given up.
        """

    def stop_after(self, seconds: float) -> str:
        """Return the statement that has the transaction's later ones stopped after so long, "" for none."""


# So many texts are looked for in a list one by one; for more it is cheaper to take the list apart.
FEW = 8


class PostgreSQL:
    """Arrays, so that a batch is one statement of constant text."""

    now_sql = "clock_timestamp()"
    took_sql = "extract(epoch FROM clock_timestamp() - statement_timestamp())"
    lock_row = "FOR NO KEY UPDATE"
    skip_locked = "SKIP LOCKED"
    try_lock = "FOR UPDATE SKIP LOCKED"
    at_once = True
    transaction = "transaction_id"
    # The asker's own is open too, whenever it got its number.
    snapshot = "SELECT txid_current_snapshot()::text || ',' || txid_current()"

    def among(self, column: str, values: Collection[Any]) -> tuple[str, list[Any]]:
        if not values:
            return "FALSE", []
        kind = "text" if any(isinstance(value, str) for value in values) else "bigint"
        return f"{column} = ANY(%s::{kind}[])", [literal(kind, values)]

    def texts_among(self, column: str, values: Collection[str]) -> tuple[str, list[Any]]:
        if len(values) <= FEW:
            wanted = literal("text", values)
            items = f"unnest(%s::text[]) item WHERE jsonb_exists({column}, item)"
        else:
            wanted = literal("jsonb", map(dumps, values))
            # `IS TRUE` keeps the subquery one that is hashed; else the list is searched for each item.
            among = "item IN (SELECT unnest(%s::jsonb[]))"
            items = f"jsonb_array_elements({column}) item WHERE ({among}) IS TRUE"
        found = f"SELECT COALESCE(jsonb_agg(item), '[]') FROM {items}"
        return f"CASE WHEN jsonb_typeof({column}) = 'array' THEN ({found}) ELSE {column} END", [wanted]

    def time(self, moment: datetime | str | None) -> Any:
        return moment

    def moment(self, value: Any) -> datetime | None:
        return value  # type: ignore[no-any-return]

    def uuid(self, value: UUID) -> Any:
        return value

    def insert(
        self, cursor: Any, table: str, types: dict[str, str], rows: Sequence[Row], *, tail: str = ""
    ) -> None:
        if len(rows) == 1:
            marks = ", ".join(["%s"] * len(types))
            cursor.execute(f"INSERT INTO {table} ({', '.join(types)}) VALUES ({marks}) {tail}", rows[0])
            return
        arrays = ", ".join(f"%s::{kind}[]" for kind in types.values())
        sql = f"INSERT INTO {table} ({', '.join(types)}) SELECT * FROM unnest({arrays}) {tail}"
        cursor.execute(sql, _columns(types, rows))

    def values(self, types: dict[str, str], rows: Sequence[Row]) -> tuple[str, list[Any]]:
        arrays = ", ".join(f"%s::{kind}[]" for kind in types.values())
        return f"unnest({arrays}) AS v({', '.join(types)})", _columns(types, rows)

    def replace_first(self, column: str, old: str, new: str) -> str:
        old, new = f"convert_to({old}, 'UTF8')", f"convert_to({new}, 'UTF8')"
        return f"overlay({column} PLACING {new} FROM position({old} IN {column}) FOR length({old}))"

    def carried(self, column: str) -> str:
        return f"{column}::text"

    def epoch(self, column: str) -> str:
        return f"extract(epoch FROM {column})::float8"

    def limits(self, *, durable: bool, brief: bool = False) -> str:
        # SET LOCAL, not SET: behind a transaction pooler a session setting would leak to strangers.
        statements = f"SET LOCAL lock_timeout = '{BRIEF_WAIT if brief else WAIT}'; {_GUARD}"
        return statements if durable else statements + "; SET LOCAL synchronous_commit = off"

    def stop_after(self, seconds: float) -> str:
        return f"SET LOCAL statement_timeout = {round(seconds * 1000)}"


def _columns(types: dict[str, str], rows: Sequence[Row]) -> list[str]:
    return [
        literal(kind, column) for kind, column in zip(types.values(), zip(*rows, strict=True), strict=True)
    ]


WAIT, BRIEF_WAIT = "2s", "250ms"
_GUARD = """SET LOCAL idle_in_transaction_session_timeout = '10s'; SET LOCAL statement_timeout = '30s'"""


class SQLite:
    """One writer at a time: BEGIN IMMEDIATE is the lock, so no row locks are needed."""

    now_sql = "NULL"
    took_sql = "0"
    lock_row = ""
    skip_locked = ""
    try_lock = ""
    at_once = False
    # One writer at a time: keys are in the order of the commits.
    transaction = "id"
    snapshot = "SELECT '0:' || (COALESCE(max(id), 0) + 1) || ':' FROM webhooks_app_outboxentry"

    def among(self, column: str, values: Collection[Any]) -> tuple[str, list[Any]]:
        if not values:
            return "FALSE", []
        return f"{column} IN ({', '.join(['%s'] * len(values))})", list(values)

    def texts_among(self, column: str, values: Collection[str]) -> tuple[str, list[Any]]:
        condition, parameters = self.among("value", values)
        found = f"SELECT json_group_array(value) FROM json_each({column}) WHERE type = 'text' AND {condition}"
        return f"CASE WHEN json_type({column}) = 'array' THEN ({found}) ELSE {column} END", parameters

    def time(self, moment: datetime | str | None) -> Any:
        if moment is None or isinstance(moment, str):
            return moment
        return str(moment.astimezone(UTC).replace(tzinfo=None))

    def moment(self, value: Any) -> datetime | None:
        if value is None:
            return None
        parsed = value if isinstance(value, datetime) else datetime.fromisoformat(value)
        return parsed.replace(tzinfo=UTC)

    def uuid(self, value: UUID) -> Any:
        return value.hex

    def insert(
        self, cursor: Any, table: str, types: dict[str, str], rows: Sequence[Row], *, tail: str = ""
    ) -> None:
        marks = ", ".join(["%s"] * len(types))
        cursor.executemany(f"INSERT INTO {table} ({', '.join(types)}) VALUES ({marks}) {tail}", rows)

    def values(self, types: dict[str, str], rows: Sequence[Row]) -> tuple[str, list[Any]]:
        names = ", ".join(f"column{place} AS {name}" for place, name in enumerate(types, 1))
        marks = ", ".join([f"({', '.join(['%s'] * len(types))})"] * len(rows))
        return f"(SELECT {names} FROM (VALUES {marks})) AS v", [value for row in rows for value in row]

    def replace_first(self, column: str, old: str, new: str) -> str:
        text = f"CAST({column} AS TEXT)"
        start = f"instr({text}, {old})"
        before, after = f"substr({text}, 1, {start} - 1)", f"substr({text}, {start} + length({old}))"
        return f"CAST({before} || {new} || {after} AS BLOB)"

    def carried(self, column: str) -> str:
        return f"CAST({column} AS TEXT)"

    def epoch(self, column: str) -> str:
        # SQLite's dates are exact to a millisecond at best; ids and deadlines are made of microseconds.
        seconds = f"round((julianday(substr({column}, 1, 19)) - 2440587.5) * 86400.0)"
        return f"({seconds} + CAST('0' || substr({column}, 20) AS REAL))"

    def limits(self, *, durable: bool, brief: bool = False) -> str:
        # The connection's own timeout covers the one lock there is.
        return ""

    def stop_after(self, seconds: float) -> str:
        return ""


# By Django's names of fields; all others hold whole numbers.
_KINDS = {
    "BinaryField": "bytea",
    "BooleanField": "boolean",
    "CharField": "text",
    "DateTimeField": "timestamptz",
    "FloatField": "double precision",
    "JSONField": "jsonb",
    "TextField": "text",
    "UUIDField": "uuid",
}


def types_of(model: type[Model], columns: str) -> dict[str, str]:
    """Return the PostgreSQL types of a model's columns by their quoted names, as `values` takes them.

    `columns` are listed as in a statement: `id, state`.
    """
    fields = {name: model._meta.get_field(name) for name in columns.replace(",", " ").split()}
    return {f'"{name}"': _KINDS.get(field.get_internal_type(), "bigint") for name, field in fields.items()}


_DIALECTS: dict[str, Dialect] = {"postgresql": PostgreSQL(), "sqlite": SQLite()}


def dialect_of(connection: Any) -> Dialect:
    """Return the dialect of a Django connection; the system check refuses other vendors at start."""
    return _DIALECTS[connection.vendor]
