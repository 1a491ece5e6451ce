"""A healthy installation calls the heartbeat URL, and an unhealthy one does not."""

import pytest
from django.db import OperationalError

from tests.net.conftest import authority, serve
from tests.net.servers import OK, answers, reply
from tests.pipeline.conftest import clock
from tests.pipeline.factories import emit_for
from webhooks_app.notifications import thread
from webhooks_app.notifications.thread import send_notifications
from webhooks_app.ops import heartbeat
from webhooks_app.pipeline import publisher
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
    assert "No heartbeat was sent, because the installation has a problem. Outbox" in caplog.text
    inline.run()
    send_notifications()
    assert len(monitor.requests) == 2


def test_failure_is_logged_without_the_url(monitor, caplog):
    monitor.behaviour = answers(reply("404 Not Found"))
    send_notifications()
    assert "Could not send the heartbeat (404)" in caplog.text
    assert "S3CRET" not in caplog.text


def test_failed_health_check_sends_no_heartbeat_and_does_not_prevent_alerts(monitor, monkeypatch):
    def fail(*_):
        raise OperationalError

    alert_runs = []
    monkeypatch.setattr(heartbeat, "find_problems", fail)
    monkeypatch.setattr(thread, "send_alerts", lambda: alert_runs.append(1))
    send_notifications()
    assert (monitor.requests, alert_runs) == ([], [1])


def test_no_heartbeat_while_alerts_cannot_be_checked(monitor, monkeypatch):
    def fail():
        raise OperationalError

    monkeypatch.setattr(thread, "send_alerts", fail)
    with pytest.raises(OperationalError):
        send_notifications()
    assert monitor.requests == []
