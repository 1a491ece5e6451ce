"""Tune the delivery worker's database connections and file limit.

The pipeline runs a few dozen constant statements thousands of times. Preparing them saves PostgreSQL a third
of the work for a single event. Statements are prepared only with psycopg 3 and on a direct connection: behind
a transaction pooler, the next server session may not know them.
"""

import logging
from collections.abc import Iterable
from contextlib import suppress
from typing import Any

from django.db import connections
from django.db.backends.signals import connection_created

from ..db.batching import PREPARE_STATEMENTS
from ..db.deadlines import supervise_connection, supervise_connections
from ..db.drivers import is_psycopg3
from ..db.optional_queries import is_direct

try:
    import resource
except ImportError:  # The module is not available on Windows.
    resource = None  # type: ignore[assignment]

logger = logging.getLogger("webhooks_app.pipeline")

# More than a process ever needs: 100 hosts with 256 connections each.
MAX_OPEN_FILES = 65_536
# No requests are sent while the worker connects. The project's own option takes precedence.
CONNECT_TIMEOUT_SECONDS = 3


def dedicate_connections(aliases: Iterable[str]) -> None:
    """Call `dedicate_connection()` for each database.

    An unavailable database is logged and skipped. Django reconnects on the next use.
    """
    supervise_connections()
    for alias in dict.fromkeys(aliases):
        try:
            dedicate_connection(alias)
        except Exception as error:  # An ordinary connection also works, but is slower.
            logger.warning("Database %s is unavailable at startup: %s", alias, type(error).__name__)


def dedicate_connection(alias: str) -> None:
    """Give the calling thread a PostgreSQL connection with deadlines and prepared statements.

    Raises:
        DatabaseError: the server is unavailable. The deadlines still apply when the thread reconnects.
    """
    shared = connections[alias]
    if shared.vendor != "postgresql" or shared.in_atomic_block:
        return
    shared.close()
    dedicated = connections[alias] = connections.create_connection(alias)
    # Turn off psycopg's own prepared statements. If psycopg used any, it would deallocate the worker's
    # statements after each rollback.
    overrides = {"prepare_threshold": None} if is_psycopg3(dedicated) else {}
    supervise_connection(
        dedicated, defaults={"connect_timeout": CONNECT_TIMEOUT_SECONDS}, overrides=overrides
    )
    dedicated.settings_dict[PREPARE_STATEMENTS] = False
    dedicated.ensure_connection()


def _choose_preparation(*, connection: Any, **_: object) -> None:
    """Decide for each new session of a dedicated connection, because the settings may now name a pooler."""
    if PREPARE_STATEMENTS in connection.settings_dict:
        connection.settings_dict[PREPARE_STATEMENTS] = is_psycopg3(connection) and is_direct(connection)


connection_created.connect(_choose_preparation, dispatch_uid="webhooks_app.worker.process")


def raise_file_limit() -> None:
    """Raise the limit of open files, because the worker keeps connections to many receivers open."""
    if resource is not None:
        soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
        wanted = MAX_OPEN_FILES if hard == resource.RLIM_INFINITY else min(hard, MAX_OPEN_FILES)
        if soft != resource.RLIM_INFINITY and soft < wanted:
            with suppress(OSError, ValueError):  # Some systems enforce a lower limit than they report.
                resource.setrlimit(resource.RLIMIT_NOFILE, (wanted, hard))
