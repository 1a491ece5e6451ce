"""Other sessions of the test database, which a test can interleave with its own in one thread."""

from contextlib import contextmanager

from django.db import connections

from .driving import ALIAS


@contextmanager
def open_session(alias=ALIAS, *, snapshot=False):
    """Yield another Django connection. With `snapshot`, it keeps dead rows as a backup does."""
    session = connections.create_connection(alias)
    try:
        if snapshot:
            with session.cursor() as cursor:
                cursor.execute("BEGIN ISOLATION LEVEL REPEATABLE READ")
                cursor.execute("SELECT 1")
        yield session
    finally:
        session.close()


@contextmanager
def using_session(session):
    """Make the block's queries use this connection."""
    previous = connections[session.alias]
    connections[session.alias] = session
    try:
        yield
    finally:
        connections[session.alias] = previous
