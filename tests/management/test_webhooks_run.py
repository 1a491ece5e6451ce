"""`webhooks_run` runs the periodic tasks without Celery beat, and continues after errors."""

import signal
import threading
from typing import Any

import pytest
from django.core.management import call_command

from tests.timeouts import TIMEOUT_SECONDS
from webhooks_app.management.commands import webhooks_run
from webhooks_app.worker import standalone

pytestmark = pytest.mark.django_db


def test_alert_task_repeats(monkeypatch: pytest.MonkeyPatch) -> None:
    polls, seen_thrice = [], threading.Event()

    def send_alerts() -> None:
        polls.append(1)
        if len(polls) == 3:
            seen_thrice.set()
        raise OSError("the database is away")

    def run(stop: threading.Event, **_: Any) -> bool:
        in_time = seen_thrice.wait(TIMEOUT_SECONDS)
        stop.set()
        return in_time

    monkeypatch.setattr(webhooks_run, "ALERT_INTERVAL_SECONDS", 0.01)
    monkeypatch.setattr("webhooks_app.notifications.thread.send_alerts", send_alerts)
    monkeypatch.setattr(standalone, "run", run)
    monkeypatch.setattr(signal, "signal", lambda *_: None)
    call_command("webhooks_run")
    assert len(polls) >= 3
