"""The options of `webhooks_run`, and its single run."""

import signal
import threading
import time
from datetime import timedelta
from unittest.mock import Mock

import pytest
from django.core.management import CommandError, call_command
from django.db import OperationalError, connections, transaction

from tests.support.pipeline.driving import committed_in_both
from tests.support.pipeline.factories import EndpointFactory, emit_for
from tests.support.pipeline.fixtures import clock, receiver
from tests.support.pipeline.receiver import reply
from tests.support.timeouts import TIMEOUT_SECONDS
from webhooks_app import emit, on_event
from webhooks_app.actions.access.actor import operator
from webhooks_app.actions.jobs.bulk_retry import bulk_retry
from webhooks_app.management.commands.webhooks_run import Command
from webhooks_app.models import Delivery, Event
from webhooks_app.notifications import thread as notifications
from webhooks_app.worker import listener_calls, loop, standalone

__all__ = ["clock", "receiver"]

pytestmark = committed_in_both


@pytest.fixture(autouse=True)
def _isolate(monkeypatch, settings):
    monkeypatch.setattr(signal, "signal", lambda *_: None)
    settings.WEBHOOKS = {**settings.WEBHOOKS, "QUEUE": "poll"}


def run_once(*arguments):
    call_command("webhooks_run", "--once", "--interval", "0.01", *arguments)


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (["--max-seconds", "5"], "requires --once"),
        (["--once", "--reload"], "--reload cannot be used with --once"),
        (["--once", "--check"], "--check cannot be used with"),
        (["--once", "--max-seconds", "0"], "must be between"),
        (["--once", "--max-seconds", "nan"], "must be between"),
    ],
)
def test_invalid_options_are_rejected(arguments, message):
    with pytest.raises(CommandError, match=message):
        call_command("webhooks_run", *arguments)


@pytest.mark.slow
def test_single_run_sends_everything_that_is_due(receiver, configure):
    configure(OUTBOX_DATABASES=["default", "second"])
    options = [{"ordering": "fifo"}, {"rate_limit": {"per_second": 10}}, {}]
    endpoints = [EndpointFactory(tenant_id="acme", **values) for values in options]
    emit_for("acme", 15)
    emit_for("acme", 10, using="second")
    job = bulk_retry(operator("command", "test"))
    run_once()
    assert [len(receiver.to(endpoint)) for endpoint in endpoints] == [25, 25, 25]
    assert set(Delivery.objects.values_list("state", "lease_token")) == {("delivered", None)}
    job.refresh_from_db()
    assert job.state == "succeeded"
    assert loop.running.present is None


def test_later_runs_retry_and_prune(receiver, clock):
    endpoint = EndpointFactory(policy_overrides={"waits": [600], "jitter": 0})
    receiver.script(endpoint, reply(500))
    emit_for(endpoint)
    for minutes, requests in [(0, 1), (5, 1), (6, 2)]:
        clock.advance(minutes=minutes)
        run_once()
        assert len(receiver.requests) == requests
    clock.ahead += timedelta(days=40)
    run_once()
    assert not Event.objects.exists()


def test_single_run_fails_at_its_time_limit(receiver):
    endpoint = EndpointFactory(rate_limit={"per_second": 1})
    emit_for(endpoint, 100)
    with pytest.raises(CommandError, match="limit of 1 s before all due work was done"):
        run_once("--max-seconds", "1")
    assert Delivery.objects.filter(state="delivered").count() == len(receiver.requests)
    assert not Delivery.objects.filter(lease_token__isnull=False).exists()


def test_single_run_reports_an_unavailable_outbox(receiver, configure, monkeypatch):
    configure(OUTBOX_DATABASES=["default", "second"])
    emit_for(EndpointFactory())
    wrapper = type(connections["second"])
    ensure_connection = wrapper.ensure_connection

    def connect(self):
        if self.alias == "second":
            raise OperationalError("connection refused")
        ensure_connection(self)

    with monkeypatch.context() as patch:
        patch.setattr(wrapper, "ensure_connection", connect)
        with pytest.raises(CommandError, match="outbox database second is unavailable"):
            run_once()
    assert len(receiver.requests) == 1


@pytest.mark.pg
@pytest.mark.parametrize("interval", ["2", "5", "60"])
def test_longer_interval_does_not_poll_for_jobs_more_often(configure, monkeypatch, interval):
    configure(QUEUE="notify", POLL_INTERVAL_SECONDS=None)
    list_job_services = Mock(side_effect=SystemExit)
    monkeypatch.setattr(standalone, "list_job_services", list_job_services)
    monkeypatch.setattr(Command, "_check_schema", lambda *_, **__: None)
    for arguments in ([], ["--interval", interval]):
        with pytest.raises(SystemExit):
            call_command("webhooks_run", *arguments)
    by_default, with_interval = list_job_services.call_args_list
    assert with_interval == by_default


def test_long_single_run_sends_its_heartbeat_and_alerts_while_it_delivers(receiver, configure, monkeypatch):
    """The receiver responds only after both were sent."""
    configure(HEARTBEAT_SECRET_URL="https://monitor.example.com/ping")
    heartbeat = threading.Event()
    alerts = threading.Event()
    monkeypatch.setattr(notifications, "FIRST_RUN_DELAY_SECONDS", 0)
    monkeypatch.setattr(notifications, "send_heartbeat", heartbeat.set)
    monkeypatch.setattr(notifications, "send_alerts", alerts.set)
    were_sent = []

    def respond_after_notifications(*_):
        were_sent.append(heartbeat.wait(TIMEOUT_SECONDS) and alerts.wait(TIMEOUT_SECONDS))
        return reply(200)

    endpoint = EndpointFactory()
    receiver.script(endpoint, respond_after_notifications)
    emit_for(endpoint)
    run_once()
    assert were_sent == [True]
    assert (notifications.thread.present, notifications.heartbeat_thread.present) == (None, None)


def test_check_fails_only_if_the_master_keys_do_not_fit(receiver, configure):
    call_command("webhooks_run", "--check")
    emit_for(EndpointFactory())
    call_command("webhooks_run", "--check")
    configure(MASTER_KEYS=["B" * 43 + "="])
    with pytest.raises(CommandError, match="master keys: 1 of 1 sampled values cannot be decrypted"):
        call_command("webhooks_run", "--check")
    EndpointFactory.create_batch(2)
    call_command("webhooks_run", "--check")
    assert receiver.requests == []


@pytest.mark.parametrize("alias", ["default", "second"])
def test_check_names_an_unreachable_database(configure, monkeypatch, alias):
    configure(OUTBOX_DATABASES=["default", "second"])
    with monkeypatch.context() as patch:
        patch.setattr(connections[alias], "ensure_connection", Mock(side_effect=OperationalError))
        with pytest.raises(CommandError, match=f"database {alias}: cannot be reached"):
            call_command("webhooks_run", "--check")


def test_single_run_makes_all_listener_calls(monkeypatch):
    monkeypatch.setattr(listener_calls, "SHUTDOWN_SECONDS", 0.0)
    calls = []
    on_event()(lambda event: calls.append(event.event_id))
    events = emit_for("acme", 200)
    run_once()
    assert calls == [event.id for event in events]


def test_single_run_sends_what_a_slow_listener_emits(receiver):
    endpoint = EndpointFactory(events=["order.shipped"])

    @on_event("order.paid")
    def ship(event):
        time.sleep(0.5)
        with transaction.atomic():
            emit("order.shipped", {}, tenant=endpoint.tenant_id)

    with transaction.atomic():
        emit("order.paid", {}, tenant=endpoint.tenant_id)
    run_once()
    assert len(receiver.requests) == 1
