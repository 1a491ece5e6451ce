"""Detect migration statements that block reads or writes on large tables."""

import re
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

# These statements hold a strong lock only briefly. See "ALTER TABLE" and "CREATE INDEX" in PostgreSQL's
# manual.
_CONSTANT = r"(?:'[^']*'(?:::\w+)?|-?[0-9.]+|true|false)"
_COLUMN = r'ADD COLUMN (?:IF NOT EXISTS )?"\w+" [a-z ]+(?:\([0-9, ]+\))?'
_DEFAULT = rf"DEFAULT \(?{_CONSTANT}\)?"
_NULL = "(?:NOT )?NULL"
_ADDED = rf"{_COLUMN} ?(?:NULL|{_DEFAULT} {_NULL}|{_NULL} {_DEFAULT})?"
# Checking a new column scans the table. These tables have only a few rows per endpoint or tenant.
_SMALL = r'"webhooks_app_(?:endpoint|endpointstate|endpointsecret|tenant|partner|apikey)"'
_HARMLESS = [
    rf"ALTER TABLE \S+ {_ADDED}",
    rf"ALTER TABLE {_SMALL} {_ADDED} CHECK \([^;]*\)",
    r'ALTER TABLE \S+ DROP COLUMN (?:IF EXISTS )?"\w+"(?: CASCADE)?',  # This changes only the catalog.
    r"ALTER TABLE \S+ (?:RE)?SET \([^)]*\)",
    # This affects only new rows.
    r'ALTER TABLE \S+ ALTER COLUMN "\w+" SET DEFAULT [^;]*',
    r'ALTER TABLE \S+ (?:(?:, )?ALTER COLUMN "\w+" SET STATISTICS -?\d+)+',
    r"ALTER TABLE \S+ ADD CONSTRAINT .* NOT VALID",
    # These two change only the catalog.
    r"ALTER TABLE \S+ ADD CONSTRAINT \w+ UNIQUE USING INDEX \w+",
    r"ALTER TABLE \S+ DROP CONSTRAINT IF EXISTS \w+",
    r"ALTER TABLE \S+ VALIDATE CONSTRAINT \S+",
    r"CREATE (?:UNIQUE )?INDEX CONCURRENTLY .*",
    r"DROP INDEX CONCURRENTLY .*",
    r"(?:CREATE|DROP) STATISTICS [^;]*",  # These block neither reads nor writes.
    r"LOCK TABLE [^;]* IN SHARE UPDATE EXCLUSIVE MODE",  # Nor does this.
    # These columns were varchar, which has the same storage format.
    r'ALTER TABLE \S+ ALTER COLUMN "(?:signature|scheme)" TYPE text USING "\w+"::text',
    r'DELETE FROM "django_migrations" .*',
]
_HARMLESS_RE = re.compile("|".join(f"(?:{each})" for each in _HARMLESS), re.DOTALL)
_CHANGE = re.compile(r"\s*(?:ALTER|CREATE|DROP|TRUNCATE|UPDATE|DELETE|LOCK|VACUUM|REINDEX|CLUSTER)\b", re.I)
_MADE = re.compile(r'CREATE TABLE "?(\w+)"?')
_TABLE = re.compile(r'(?:TABLE|ON|UPDATE|FROM) (?:ONLY )?"?(\w+)"?')


def harmful(statements: list[str]) -> list[str]:
    """Return the statements that block or rewrite existing tables."""
    own, found = set(), []
    for statement in statements:
        text = statement.strip().rstrip(";")
        if not _CHANGE.match(text):
            continue
        if match := _MADE.match(text):
            own.add(match[1])
            continue
        table = _TABLE.search(text)
        if (table is None or table[1] not in own) and not _HARMLESS_RE.fullmatch(text):
            found.append(text)
    return found


@contextmanager
def collected(connection: Any) -> Iterator[list[str]]:
    """Collect the statements that run on a connection."""
    statements: list[str] = []

    def wrap(execute: Any, sql: Any, params: Any, many: bool, context: Any) -> Any:
        statements.append(str(sql))
        return execute(sql, params, many, context)

    with connection.execute_wrapper(wrap):
        yield statements
