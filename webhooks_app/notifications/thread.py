"""The thread that sends alerts to operators and emails to endpoint owners in a Celery worker.

A Celery task does not send them itself. While the task waited for a mail server, its process could not
receive the wake-up messages that announce new deliveries.
"""

import time
from collections.abc import Callable
from typing import Final

from django.db import connections

from ..conf import current
from ..ops.alerts.sending import send_alerts
from ..ops.undelivered.downtime import delete_settled_downtimes
from ..worker.background import BackgroundThread, PerProcess
from .incidents import send_owner_emails

# Celery beat wakes this thread in one of the workers every minute, so the thread rarely needs to poll.
POLL_INTERVAL_SECONDS: Final = 3600.0
# After this long, the remaining owner emails wait for the next run, so that a slow mail server does not delay
# chat alerts.
MAX_EMAIL_SECONDS: Final = 45.0


def send_notifications(should_stop: Callable[[], bool] = lambda: False) -> None:
    """Send the alerts and owner emails that are due."""
    try:
        send_alerts()
    finally:
        deadline = time.monotonic() + MAX_EMAIL_SECONDS
        send_owner_emails(lambda: should_stop() or time.monotonic() > deadline)
    delete_settled_downtimes(current().DATABASE)


class NotificationThread(BackgroundThread):
    """Sends the alerts and owner emails that are due each time it is woken."""

    name = "notifications"

    def _poll(self) -> None:
        if not self._stopping.is_set():
            send_notifications(self._stopping.is_set)
            connections.close_all()


thread = PerProcess(lambda: NotificationThread(interval=POLL_INTERVAL_SECONDS))
