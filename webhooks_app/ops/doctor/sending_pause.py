"""The doctor check for a pause of all sending."""

from collections.abc import Iterator
from typing import Final

from django.utils.timezone import localtime

from ...db.sending_pause import find_pause_start
from .finding import Finding, Level

SUBJECT: Final = "sending"
_FIX: Final = (
    "Events wait, but can still expire or pass their retention period. To send them, run "
    "'manage.py webhooks_sending resume'."
)


def check_pause() -> Iterator[Finding]:
    """Warn during a pause. A failure would also fail the deployment for which sending was paused."""
    if since := find_pause_start():
        message = f"paused for all endpoints since {localtime(since):%Y-%m-%d %H:%M %z}"
        yield Finding(Level.WARNING, SUBJECT, message, _FIX, since=since)
