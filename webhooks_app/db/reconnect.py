"""Recover the database connections that a project's callbacks use in long-lived threads."""

from django.db import connections


def close_broken_connections() -> None:
    """Close this thread's unusable connections, so that the next query reconnects.

    Django closes broken connections between requests, and Celery closes them between tasks. The worker's
    own threads run outside requests and tasks, so they must call this function.
    """
    for connection in connections.all(initialized_only=True):
        is_suspect = connection.connection is not None and connection.errors_occurred
        if is_suspect and not connection.in_atomic_block and not connection.is_usable():
            connection.close()
