"""Decide from the recorded statements whether the app caused a deadlock."""

import math
import re
from operator import attrgetter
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
APP_LOCK = re.compile(r"webhooks_app_(?!moment)\w+|pg_advisory\w+")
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
    """PostgreSQL names the other statements of the cycle only in its log, so try the two likely choices.

    Their processes continue as soon as the victim fails, which its own thread can notice late.
    """
    longest = explain(victim, statements, lambda found: min(found.end, victim.end) - found.start)
    return explain(victim, statements, attrgetter("start")) if longest.cause == OTHER else longest


def explain(victim, statements, rank):
    detail, context = victim.deadlock
    blockers = {int(pid): int(blocker) for pid, blocker in WAIT.findall(detail)}
    waits = {pid: find_waiting_statement(pid, victim, statements, rank) for pid in blockers}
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
        lines.append(f"{pid}{', after emit()' if statement.has_emitted else ''}: {shorten(statement.sql)}")
    if not has_app_lock:
        return Deadlock(PROJECT, "\n".join(lines))
    has_emitted = any(statement.has_emitted for statement in waits.values())
    if has_emitted:
        return Deadlock(EARLY_EMIT, "\n".join(lines))
    return Deadlock(OTHER, "\n".join([*lines, *describe_timeline(victim, waits.values(), statements)]))


def describe_timeline(victim, waits, statements):
    """Yield the statements of the waiting transactions, with their times relative to the victim's end."""
    first_transactions = {statement.pid: statement.transaction for statement in waits}
    for each in sorted(statements, key=lambda statement: statement.start):
        if each.transaction >= first_transactions.get(each.pid, math.inf) and each.start < victim.end:
            times = f"{each.start - victim.end:.3f} to {each.end - victim.end:.3f}"
            yield f"{times}, {each.pid}{', after emit()' if each.has_emitted else ''}: {shorten(each.sql)}"


def shorten(sql):
    return re.sub(r"^SELECT .*? FROM", "SELECT ... FROM", " ".join(sql.split()))[:400]


def find_waiting_statement(pid, victim, statements, rank):
    """Return the highest-ranking statement with which a process can have been part of the cycle."""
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
    return max(candidates, key=rank, default=None)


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
