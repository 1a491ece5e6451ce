"""Calls of `on_event` listeners survive workers that are killed."""

import os
import signal
import time

import pytest
from django.db import connections

from tests.support.pipeline.driving import committed
from tests.support.pipeline.factories import emit_for
from tests.support.timeouts import TIMEOUT_SECONDS
from webhooks_app import on_event
from webhooks_app.worker import loop

pytestmark = [committed, pytest.mark.pg, pytest.mark.slow]
EVENT_COUNT = 200
CALLS_PER_WORKER = 50


def test_each_call_starts_once(tmp_path):
    log = tmp_path / "calls"
    calls = []

    @on_event()
    def record_and_die(event):
        with log.open("a") as file:
            print(event.event_id, file=file)
        calls.append(event)
        if len(calls) == CALLS_PER_WORKER:
            os.kill(os.getpid(), signal.SIGKILL)

    events = emit_for("acme", EVENT_COUNT)
    connections.close_all()
    for _ in range(EVENT_COUNT // CALLS_PER_WORKER):
        if (child := os.fork()) == 0:  # pragma: no cover
            try:
                loop.Worker()
                time.sleep(TIMEOUT_SECONDS)
            finally:
                os._exit(1)
        assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == -signal.SIGKILL
    assert log.read_text().split() == [event.id for event in events]
