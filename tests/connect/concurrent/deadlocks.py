"""Decide from the recorded statements whether the app caused a deadlock."""

import re
from typing import NamedTuple

from .workers import DEADLOCK_TIMEOUT_SECONDS

# The cycle has only rows of the project that its transactions write.
PROJECT = "project"
# It has one of the app's locks or counters, and one of its transactions has called `emit()`.
EARLY_EMIT = "early emit"
OTHER = "other"
CAUSES = (PROJECT, EARLY_EMIT, OTHER)

WAIT = re.compile(r"Process (\d+) waits for .*; blocked by process (\d+)")
RELATION = re.compile(r'in relation "(\w+)"')
TABLE = re.compile(r'\b(?:FROM|INTO|UPDATE) "(\w+)"')
APP_LOCK = re.compile(r"webhooks_app_\w+|pg_advisory\w+")
LOCKING_READ = re.compile(r"\bFOR (?:NO KEY UPDATE|UPDATE|KEY SHARE|SHARE)\b")
# Writes, and the statements that run the deferred checks of foreign keys.
WRITE = re.compile(r"\b(?:INSERT|UPDATE|DELETE|COMMIT|SET CONSTRAINTS)\b")


class Deadlock(NamedTuple):
    cause: str
    description: str


def find_deadlocks(statements):
    """Return the deadlocks among the statements of all workers."""
    return [classify(statement, statements) for statement in statements if statement.deadlock]


def classify(victim, statements):
    detail, context = victim.deadlock
    blockers = {int(pid): int(blocker) for pid, blocker in WAIT.findall(detail)}
    waits = {pid: find_waiting_statement(pid, victim, statements) for pid in blockers}
    if None in waits.values():
        return Deadlock(OTHER, f"A statement was not recorded: {detail}\n{context}")
    has_app_lock = False
    lines = [detail, context]
    for pid, statement in waits.items():
        relation = RELATION.search(context) if statement is victim else None
        table = relation[1] if relation else read_table(statement)
        is_taken_by_app = table not in statement.tables and bool(LOCKING_READ.search(statement.sql))
        is_held_by_app = table in list_unwritten_locks(waits[blockers[pid]], statements)
        if APP_LOCK.match(table) or is_taken_by_app or is_held_by_app:
            has_app_lock = True
        sql = re.sub(r"^SELECT .*? FROM", "SELECT ... FROM", " ".join(statement.sql.split()))
        lines.append(f"{pid}{', after emit()' if statement.has_emitted else ''}: {sql[:400]}")
    if not has_app_lock:
        return Deadlock(PROJECT, "\n".join(lines))
    has_emitted = any(statement.has_emitted for statement in waits.values())
    return Deadlock(EARLY_EMIT if has_emitted else OTHER, "\n".join(lines))


def find_waiting_statement(pid, victim, statements):
    """Return the statement with which a process was part of the cycle.

    PostgreSQL names it only in the server's log, and the process continues as soon as the victim fails.
    Of the statements that can have been waiting at the check, this takes the one that ran the longest.
    """
    if pid == victim.pid:
        return victim
    earliest_check = victim.start + DEADLOCK_TIMEOUT_SECONDS
    candidates = [
        statement
        for statement in statements
        if statement.pid == pid
        and statement.start < victim.end
        and statement.end > earliest_check
        and any(pattern.search(statement.sql) for pattern in (WRITE, LOCKING_READ, APP_LOCK))
    ]
    return max(candidates, key=lambda found: min(found.end, victim.end) - found.start, default=None)


def read_table(statement):
    if lock := APP_LOCK.search(statement.sql):
        return lock[0]
    table = TABLE.search(statement.sql)
    return table[1] if table else ""


def list_unwritten_locks(last, statements):
    """Return the tables in which a transaction has locked rows, although it does not write to them."""
    earlier = [
        statement
        for statement in statements
        if (statement.pid, statement.transaction) == (last.pid, last.transaction)
        and statement.start <= last.start
    ]
    locked = {
        read_table(statement)
        for statement in earlier
        if statement.row_count > 0 and LOCKING_READ.search(statement.sql)
    }
    inserted = {read_table(statement) for statement in earlier if statement.sql.startswith("INSERT")}
    return locked.difference(inserted, *(statement.tables for statement in earlier))
