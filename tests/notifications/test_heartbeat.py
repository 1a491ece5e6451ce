"""The heartbeat stops if events are not being delivered, and for no other reason."""

import threading
from datetime import timedelta

import pytest
from django.db import OperationalError

from tests.support.net.fixtures import authority, serve
from tests.support.net.servers import OK, answers, reply
from tests.support.pipeline.factories import emit_for
from tests.support.pipeline.fixtures import clock
from tests.support.timeouts import TIMEOUT_SECONDS
from tests.support.waiting import wait_for
from webhooks_app.db import pruning_state
from webhooks_app.db.transactions import db_now
from webhooks_app.models import Job, OutboxEntry
from webhooks_app.notifications import thread
from webhooks_app.notifications.thread import send_notifications
from webhooks_app.ops import heartbeat
from webhooks_app.ops.problems import find_problems
from webhooks_app.pipeline import publisher
from webhooks_app.runtime.ids import new_id
from webhooks_app.worker import inline
from webhooks_app.worker.sweep import run_sweep

__all__ = ["authority", "clock", "serve"]

pytestmark = pytest.mark.django_db(transaction=True)

HOST = "monitor.customer.com"


@pytest.fixture(params=["requests", "curl"])
def monitor(request, serve, authority, network, monkeypatch):
    """A monitor at an address that endpoints may not use. No alert channel is configured."""
    monkeypatch.setattr(publisher, "publisher", lambda: publisher.Publisher(publisher.PollQueue()))
    server = serve(answers(OK), context=authority.context(HOST))
    network(
        HEARTBEAT_SECRET_URL=f"https://{HOST}:{server.port}/ping/S3CRET?status=up",
        CA_BUNDLE=str(authority.bundle),
        DENY_HOSTS=[HOST],
        QUEUE="poll",
        TRANSPORT=request.param,
    )
    run_sweep("default")
    return server


def test_heartbeat_stops_during_a_stall_and_resumes(monitor, clock, caplog):
    send_notifications()
    [(head, body)] = monitor.requests
    assert head.startswith(b"GET /ping/S3CRET?status=up HTTP/1.1\r\n")
    assert not body
    emit_for("acme")
    clock.advance(minutes=20)
    run_sweep("default")
    send_notifications()
    assert len(monitor.requests) == 1
    assert "No heartbeat was sent, because events are not being delivered. Outbox" in caplog.text
    inline.run()
    send_notifications()
    assert len(monitor.requests) == 2


@pytest.mark.parametrize(("minutes", "count"), [(4, 1), (6, 0)])
def test_heartbeat_stops_if_no_delivery_loop_runs(monitor, clock, minutes, count):
    clock.advance(minutes=minutes)
    send_notifications()
    assert len(monitor.requests) == count


def test_failure_is_logged_without_the_url(monitor, caplog):
    monitor.behaviour = answers(reply("404 Not Found"))
    send_notifications()
    assert "Could not send the heartbeat (404)" in caplog.text
    assert "S3CRET" not in caplog.text


def test_failed_health_check_sends_no_heartbeat_and_does_not_prevent_alerts(monitor, monkeypatch):
    def fail():
        raise OperationalError

    alert_runs = []
    monkeypatch.setattr(heartbeat, "find_outages", fail)
    monkeypatch.setattr(thread, "send_alerts", lambda: alert_runs.append(1))
    send_notifications()
    assert (monitor.requests, alert_runs) == ([], [1])


def test_other_problems_do_not_stop_the_heartbeat(monitor, clock):
    now = db_now("default")
    pruning_state.request_run()
    Job.objects.create(public_id=new_id("job"), kind=Job.Kind.RECOVER, created_at=now)
    Job.objects.create(
        public_id=new_id("job"), kind=Job.Kind.BROADCAST, state="failed", created_at=now, finished_at=now
    )
    emit_for("acme")
    OutboxEntry.objects.update(set_aside_at=now)
    clock.advance(minutes=20)
    run_sweep("default")
    send_notifications()
    assert len(find_problems(now + timedelta(minutes=20))) == 4
    assert len(monitor.requests) == 1


def test_failing_alerts_do_not_stop_the_heartbeat(monitor, monkeypatch):
    def fail():
        raise OperationalError

    monkeypatch.setattr(thread, "send_alerts", fail)
    with pytest.raises(OperationalError):
        send_notifications()
    assert len(monitor.requests) == 1


@pytest.mark.pg
def test_hanging_email_does_not_stop_the_heartbeat(monitor, monkeypatch):
    may_return = threading.Event()
    monkeypatch.setattr(thread, "INTERVAL_SECONDS", 0.01)
    monkeypatch.setattr(thread, "send_owner_emails", lambda *_, **__: may_return.wait(2 * TIMEOUT_SECONDS))
    monkeypatch.setattr(heartbeat, "find_outages", list)
    services = thread.list_notification_services(is_enabled=True)
    threads = [service.holder.get() for service in services]
    try:
        wait_for(lambda: len(monitor.requests) >= 3)
    finally:
        for started in threads:
            started.stop()
        may_return.set()
        assert all(started.join(TIMEOUT_SECONDS) for started in threads)
