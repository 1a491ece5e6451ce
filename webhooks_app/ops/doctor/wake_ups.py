"""Check whether PostgreSQL's notifications can wake `webhooks_run`."""

from collections.abc import Iterator

from django.db import Error, connections

from ...conf import current
from ...db.notify import receives_notifications
from .finding import Finding, Level, ok, warning

SUBJECT = "wake-ups"


def check_wake_ups() -> Iterator[Finding]:
    """Check each database, because the worker polls all of them if it cannot listen to one."""
    if current().QUEUE == "notify":
        yield from map(_check_database, current().database_aliases)


def _check_database(alias: str) -> Finding:
    subject = f"{SUBJECT} {alias}"
    connection = connections[alias]
    if connection.vendor != "postgresql":
        message = f"{connection.display_name} has no notifications, so webhooks_run polls instead"
        return warning(subject, message, 'Use PostgreSQL, or set QUEUE to "poll".')
    try:
        if receives_notifications(connection):
            return ok(subject, "notifications arrive")
    except Error as error:  # One unavailable database must not hide the state of the others.
        return Finding(
            Level.SKIPPED, subject, f"not checked: a database query failed ({type(error).__name__})"
        )
    return warning(
        subject,
        "notifications do not arrive, so webhooks_run polls instead",
        "Connect the worker to PostgreSQL directly or through session pooling. "
        "Web processes can keep using transaction pooling.",
    )
