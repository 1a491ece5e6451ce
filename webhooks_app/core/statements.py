"""Decide whether an SQL statement can write rows or change its session. In case of doubt, it can."""

import re
from typing import Final

# The first keyword, after any parentheses and comments. A nested comment or one that MySQL executes ends the
# match.
_FIRST_KEYWORD: Final = re.compile(r"(?:[\s(]|--[^\n]*\n|/\*(?!M?!)(?:(?!/\*).)*?\*/)*+([A-Z]+)", re.DOTALL)
_WRITE_KEYWORD: Final = re.compile(r"\b(?:INSERT|(?<!FOR )(?<!FOR NO KEY )UPDATE|DELETE|MERGE|INTO)\b")
_READS: Final = frozenset({"SELECT", "RELEASE", "SET"})
# These statements write only if they contain another one that does.
_POSSIBLE_READS: Final = frozenset({"WITH", "EXPLAIN", "VALUES", "TABLE", "SHOW", "LOCK", "RESET"})
# The row count of these statements is the number of rows that they have written.
_COUNTED_WRITES: Final = frozenset({"INSERT", "UPDATE", "DELETE", "MERGE", "REPLACE"})
_SAVEPOINT_KEYWORDS: Final = frozenset({"SAVEPOINT", "RELEASE", "ROLLBACK"})


def may_have_written(sql: str, row_count: int | None) -> bool:
    """Return False if a statement has only read, or has changed no row. `row_count` is None if unknown.

    The writes of the functions and triggers that a statement calls are not considered.
    """
    statement = sql.upper()
    match = _FIRST_KEYWORD.match(statement)
    keyword = match[1] if match else ""
    if keyword in _READS:
        return False
    if ";" in statement.rstrip().rstrip(";"):  # The keyword and the count describe only one statement.
        return True
    if keyword in _POSSIBLE_READS:
        return _WRITE_KEYWORD.search(statement) is not None
    return keyword not in _COUNTED_WRITES or row_count != 0


def may_change_session(sql: str) -> bool:
    """Return False if a PostgreSQL statement cannot set a parameter or a role, as those of the ORM cannot.

    A query that is written by hand can call a function that does. Unlike it, the ORM quotes its tables.
    """
    statement = sql.upper()
    match = _FIRST_KEYWORD.match(statement)
    keyword = match[1] if match else ""
    if "SET_CONFIG" in statement or ";" in statement.rstrip().rstrip(";"):
        return True
    if keyword == "SELECT":
        return ' FROM "' not in statement
    return keyword not in _COUNTED_WRITES | _SAVEPOINT_KEYWORDS
