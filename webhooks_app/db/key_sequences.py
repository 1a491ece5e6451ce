"""Read the sequences from which PostgreSQL and SQLite take primary keys.

They are unrelated to the sequence numbers of events, which `pipeline.emitting.sequences` allocates.
"""

from dataclasses import dataclass
from typing import Final

from django.db import connections
from django.db.models import Max, Model

from ..models import Attempt, Delivery, Endpoint, Event, Evidence, Receipt
from .optional_queries import fetch_optional_value

# These columns have no foreign key constraint, so a partial copy can keep them without the rows that they
# name. Each is the first column of an index.
_REFERENCES: Final[dict[type[Model], list[tuple[type[Model], str]]]] = {
    Delivery: [(Attempt, "delivery_id"), (Evidence, "delivery_id"), (Receipt, "delivery_id")],
    Endpoint: [(Attempt, "endpoint_id"), (Delivery, "endpoint_id")],
    Event: [(Delivery, "event_id")],
}
_PURPOSE: Final = "read a sequence"
# SQLite continues after the table's highest key, even if `sqlite_sequence` has a lower one.
_READ_SQLITE_KEY: Final = """
    SELECT max(
        (SELECT COALESCE(max(seq), 0) FROM sqlite_sequence WHERE name = %s),
        (SELECT COALESCE(max(id), 0) FROM {table})
    )
"""


@dataclass(frozen=True, slots=True)
class KeySequence:
    """A sequence, and the last key that it has assigned. On SQLite, it has the name of its table."""

    alias: str
    name: str
    last_key: int

    def build_statements(self, key: int) -> list[str]:
        """Return the SQL after which new rows get keys above `key`."""
        if connections[self.alias].vendor == "postgresql":
            # The sequence may have passed the key by the time that an operator runs the statement.
            return [f"SELECT setval('{self.name}', GREATEST({key}, nextval('{self.name}')));"]
        return [
            f"DELETE FROM sqlite_sequence WHERE name = '{self.name}';",
            f"INSERT INTO sqlite_sequence VALUES ('{self.name}', {key});",
        ]


def read_sequence(alias: str, model: type[Model]) -> KeySequence | None:
    """Return the sequence of a model's table, or None if there is none that this connection may read."""
    connection = connections[alias]
    table = model._meta.db_table
    name = table
    last_key = None
    if connection.vendor == "sqlite":
        query = _READ_SQLITE_KEY.format(table=table)
        last_key = fetch_optional_value(connection, query, [table], purpose=_PURPOSE)
    elif connection.vendor == "postgresql":
        query = "SELECT pg_get_serial_sequence(%s, 'id')"
        if name := fetch_optional_value(connection, query, [table], purpose=_PURPOSE):
            query = f"SELECT CASE WHEN is_called THEN last_value ELSE last_value - 1 END FROM {name}"
            last_key = fetch_optional_value(connection, query, purpose=_PURPOSE)
    return None if last_key is None else KeySequence(alias, name, last_key)


def find_highest_key(alias: str, model: type[Model]) -> int:
    """Return the highest key of a model that is stored or referred to, with one index lookup per column."""
    return max(
        holder._default_manager.using(alias).aggregate(key=Max(column))["key"] or 0
        for holder, column in [(model, "id"), *_REFERENCES.get(model, [])]
    )
