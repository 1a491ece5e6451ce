"""Tunes the delivery worker's database connections and file limit.

The pipeline runs a few dozen constant statements thousands of times. Preparing them saves PostgreSQL a third
of the work for a single event. Statements are prepared only with psycopg 3 and on a direct connection: behind
a transaction pooler, the next server session may not know them.
"""

import logging
from collections.abc import Iterable
from contextlib import suppress
from typing import Any

from django.db import connections

from ..db.drivers import bypass_pools, execute_directly, is_psycopg3

try:
    import resource
except ImportError:  # not on Windows
    resource = None  # type: ignore[assignment]

logger = logging.getLogger("webhooks_app.pipeline")

PREPARE_AFTER = 3
# More than a process ever needs: 100 hosts with 256 connections each.
MOST_FILES = 65_536
# A server that swallows packets must not hold the worker for minutes; what the host has set wins.
_TIMEOUTS = {
    "connect_timeout": 3,
    "keepalives_idle": 10,
    "keepalives_interval": 3,
    "keepalives_count": 3,
    "tcp_user_timeout": 15_000,
}


def dedicate_all(aliases: Iterable[str]) -> None:
    """Call `dedicate` for each database; one that does not answer is logged, and asked again on use."""
    bypass_pools()
    for alias in dict.fromkeys(aliases):
        try:
            dedicate(alias)
        except Exception as error:  # the ordinary connection does as well; it only costs more
            logger.warning("database %s does not answer at start: %s", alias, type(error).__name__)


def dedicate(alias: str) -> None:
    """Give the calling thread a PostgreSQL connection with short timeouts and prepared statements.

    Raises:
        DatabaseError: the server is unavailable. The timeouts still apply when the thread reconnects.
    """
    shared = connections[alias]
    if shared.vendor != "postgresql" or shared.in_atomic_block:
        return
    shared.close()
    options = {**_TIMEOUTS, **shared.settings_dict["OPTIONS"]}
    if is_psycopg3(shared):
        options |= {"server_side_binding": True, "prepare_threshold": None}
    own = connections[alias] = type(shared)({**shared.settings_dict, "OPTIONS": options}, alias)
    own.ensure_connection()
    if is_psycopg3(own) and _is_direct(own):
        own.settings_dict["OPTIONS"] = {**options, "prepare_threshold": PREPARE_AFTER}
        own.connection.prepare_threshold = PREPARE_AFTER


def forget_plans(alias: str) -> None:
    """Let the server plan prepared statements anew: plans made while a table was small outlive its growth."""
    raw: Any = connections[alias].connection
    if getattr(raw, "prepare_threshold", None) is not None:
        execute_directly(connections[alias], "DISCARD PLANS")


def _is_direct(connection: Any) -> bool:
    """Whether no pooler stands between: one tells its clients another process id than the server's."""
    with connection.cursor() as cursor:
        cursor.execute("SELECT pg_backend_pid()")
        return bool(cursor.fetchone()[0] == connection.connection.info.backend_pid)


def allow_many_files() -> None:
    """Raise the limit of open files as far as it may be: connections to many receivers stay open."""
    if resource is not None:
        soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
        wanted = MOST_FILES if hard == resource.RLIM_INFINITY else min(hard, MOST_FILES)
        if soft != resource.RLIM_INFINITY and soft < wanted:
            with suppress(OSError, ValueError):  # some systems have a lower limit that they do not tell
                resource.setrlimit(resource.RLIMIT_NOFILE, (wanted, hard))
