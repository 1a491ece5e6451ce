"""The threads that send the heartbeat, alerts to operators and emails to endpoint owners, once a minute.

Every worker has these threads, and the workers take turns. A Celery task does not send the messages
itself. While the task waited for a mail server, its process could not receive the wake-up messages that
announce new deliveries.
"""

from collections.abc import Callable
from typing import Final

from django.db import connections
from django.db.models import Q

from ..conf import current
from ..db import transactions
from ..db.locks import NOTIFICATIONS_COMPLETED
from ..models import PipelineLock
from ..ops.alerts.sending import send_alerts
from ..ops.alerts.wrong_keys import send_wrong_keys_alert
from ..ops.heartbeat import send_heartbeat
from ..ops.outages import track_outage
from ..ops.undelivered.downtime import delete_settled_downtimes
from ..pipeline.master_keys import may_take_work
from ..worker.background import BackgroundThread, hold_per_process
from ..worker.services import Service, Start
from .incidents import send_owner_emails

INTERVAL_SECONDS: Final = 60.0
# The first run waits for the worker's first periodic sweep. An earlier run would report that no worker is
# running.
FIRST_RUN_DELAY_SECONDS: Final = 10.0
# After this long, the remaining owner emails wait for the next run, so that a slow mail server does not delay
# chat alerts.
MAX_EMAIL_SECONDS: Final = 45.0
# The names of the `PipelineLock` rows whose `value` is the Unix time at which the last run started.
LAST_RUN_LOCK: Final = "notifications"
LAST_HEARTBEAT_LOCK: Final = "heartbeat"


def send_notifications(should_stop: Callable[[], bool] = lambda: False) -> None:
    """Do the work of both threads once, in the calling thread."""
    if may_take_work():
        send_heartbeat()
        _send_messages(should_stop)
    else:
        send_wrong_keys_alert()


def _send_messages(should_stop: Callable[[], bool]) -> None:
    """Track outages of the network, and send the alerts and the owner emails that are due."""
    locks = PipelineLock.objects.all()
    # The row is created first, so that the doctor also notices if no run ever completes.
    locks.get_or_create(name=NOTIFICATIONS_COMPLETED, defaults={"value": _read_unix_time()})
    try:
        track_outage()
    finally:  # An error in one step must not prevent the later ones.
        try:
            send_alerts()
        finally:
            send_owner_emails(should_stop, max_seconds=MAX_EMAIL_SECONDS)
    locks.filter(name=NOTIFICATIONS_COMPLETED).update(value=_read_unix_time())
    delete_settled_downtimes()


def _read_unix_time() -> int:
    return int(transactions.db_now().timestamp())


def _claim_turn(lock_name: str, min_seconds: float) -> bool:
    """Record a run and return True, unless any worker started one within the last `min_seconds`."""
    now = _read_unix_time()
    locks = PipelineLock.objects.all()
    locks.get_or_create(name=lock_name)
    # A time in the future means that the database's clock was set back.
    is_due = Q(value__lte=now - int(min_seconds)) | Q(value__gt=now + INTERVAL_SECONDS)
    return bool(locks.filter(is_due, name=lock_name).update(value=now))


class NotificationThread(BackgroundThread):
    """Sends the alerts and owner emails that are due, unless another worker has just done so."""

    name = "notifications"

    def __init__(self) -> None:
        self._is_run_requested = False
        super().__init__(interval=INTERVAL_SECONDS)

    def request_run(self) -> None:
        """Run immediately, however recent the last run was."""
        self._is_run_requested = True
        self.wake()

    def _poll(self) -> None:
        if self._stopping.is_set():
            return
        is_requested = self._is_run_requested
        self._is_run_requested = False
        if not may_take_work():
            send_wrong_keys_alert()
        elif _claim_turn(LAST_RUN_LOCK, 0 if is_requested else INTERVAL_SECONDS - 1):
            _send_messages(self._stopping.is_set)
        connections.close_all()


class HeartbeatThread(BackgroundThread):
    """Sends the heartbeat, which must not wait for a mail server or for the project's callbacks."""

    name = "heartbeat"

    def __init__(self) -> None:
        super().__init__(interval=INTERVAL_SECONDS)
        self.wake()  # The last heartbeat of the worker that this one replaces may be a minute old.

    def _poll(self) -> None:
        may_send = not self._stopping.is_set() and may_take_work()
        if may_send and _claim_turn(LAST_HEARTBEAT_LOCK, INTERVAL_SECONDS - 1):
            send_heartbeat()
        connections.close_all()


thread = hold_per_process(NotificationThread)
heartbeat_thread = hold_per_process(HeartbeatThread)


def list_notification_services(*, is_enabled: bool) -> list[Service]:
    """Return the descriptions of these threads for the supervisor."""
    start = Start.POOL_LEADER if is_enabled else Start.NO_PROCESS
    holders = (thread, heartbeat_thread) if is_enabled and current().HEARTBEAT_SECRET_URL else (thread,)
    return [Service(holder, start, delay_seconds=FIRST_RUN_DELAY_SECONDS) for holder in holders]
