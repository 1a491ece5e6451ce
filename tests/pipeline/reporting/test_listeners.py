"""In-process event listeners that a project registers."""

import threading
from base64 import b64encode
from datetime import timedelta
from functools import partial
from typing import Any

import pytest
from django.db import connection
from django.test.utils import CaptureQueriesContext

from tests.support.pipeline.factories import EndpointFactory, emit_for
from tests.support.pipeline.receiver import Receiver
from tests.support.timeouts import TIMEOUT_SECONDS
from tests.support.waiting import wait_for
from webhooks_app import on_event, remove_tenant, withdraw_events
from webhooks_app.actions.retention.prune import prune
from webhooks_app.db.transactions import db_now
from webhooks_app.exceptions import ConfigurationError
from webhooks_app.models import Delivery, Event, ListenerCall
from webhooks_app.ops.doctor import Level
from webhooks_app.ops.doctor.listeners import check_calls
from webhooks_app.ops.problems import find_problems
from webhooks_app.pipeline.fan_out import batch
from webhooks_app.pipeline.fan_out.match import plan_batch
from webhooks_app.pipeline.reporting import listeners
from webhooks_app.pipeline.reporting.listeners import FannedOut
from webhooks_app.worker import inline, listener_calls, loop

pytestmark = pytest.mark.django_db


def test_listeners_receive_subscribed_event_types(receiver: Receiver):
    endpoint, received = EndpointFactory(), list[tuple[str, int, Any]]()

    @on_event("order.*")
    def record_call(event: FannedOut) -> None:
        received.append((event.type, event.webhooks, event.data()))

    on_event("user.created")(lambda event: pytest.fail("nobody emitted that"))
    emit_for(endpoint.tenant_id, 2)
    emit_for("nobody-has-a-webhook")
    inline.run()
    assert [(type_, count) for type_, count, _ in received] == [("order.paid", 1)] * 2 + [("order.paid", 0)]
    assert all(isinstance(data, dict) for *_, data in received)


def test_listener_error_is_isolated(receiver: Receiver, caplog: pytest.LogCaptureFixture):
    endpoint = EndpointFactory()

    @on_event("*")
    def fail(event: FannedOut) -> None:
        raise RuntimeError("the secret reason")

    emit_for(endpoint.tenant_id)
    inline.run()
    assert Delivery.objects.get().state == "delivered"
    (line,) = [record.getMessage() for record in caplog.records if record.name == "webhooks_app.listeners"]
    assert line.startswith("notifier_handoff_failed: event evt_")
    assert "secret" not in line


def test_asynchronous_listener_is_reported(receiver, caplog):
    @on_event()
    async def notify(event):
        """This is never awaited."""

    emit_for(EndpointFactory().tenant_id)
    inline.run()
    assert "notifier_handoff_failed" in caplog.text
    assert "notify returned a coroutine" in caplog.text


@pytest.mark.django_db(transaction=True)
def test_hanging_listener_is_logged_without_further_events(monkeypatch, caplog):
    monkeypatch.setattr(listener_calls, "SLOW_CALL_SECONDS", 0.0)
    monkeypatch.setattr(loop, "SWEEP_INTERVAL_SECONDS", 0.05)
    proceed = threading.Event()

    @on_event()
    def send_mail(event):
        proceed.wait(TIMEOUT_SECONDS)

    emit_for("acme")
    worker = loop.Worker()
    try:
        wait_for(lambda: "send_mail(*) has run for" in caplog.text)
    finally:
        proceed.set()
        assert worker.drain(TIMEOUT_SECONDS)
    assert caplog.text.count("has run for") == 1


def fan_out_without_calls() -> None:
    while batch.fan_out_batch("default", "default").has_more:
        pass


def test_listeners_with_the_same_path_are_each_called_once_in_order():
    calls = []
    for number in range(3):
        on_event()(lambda event, number=number: calls.append((event.event_id, number)))
    events = emit_for("acme", 40)
    inline.run()
    inline.run()
    assert calls == [(event.id, number) for event in events for number in range(3)]


def test_waiting_call_does_not_go_to_a_new_listener_with_the_same_path(monkeypatch):
    calls = []

    def deploy(*patterns):
        monkeypatch.setattr(listeners, "_listeners", [])
        for pattern in patterns:
            on_event(pattern)(lambda event, pattern=pattern: calls.append(pattern))

    deploy("order.*")
    emit_for("acme")
    fan_out_without_calls()
    deploy("ticket.*", "order.*")
    inline.run()
    assert calls == ["order.*"]


def test_interruption_loses_only_the_call_in_progress():
    calls = []

    @on_event()
    def die_once(event):
        calls.append(("first", event.event_id))
        if len(calls) == 1:
            raise KeyboardInterrupt

    on_event()(lambda event: calls.append(("second", event.event_id)))
    events = emit_for("acme", 2)
    with pytest.raises(KeyboardInterrupt):
        inline.run()
    inline.run()
    assert calls == [(name, event.id) for event in events for name in ("first", "second")]


def test_call_waits_for_a_worker_that_has_its_listener(monkeypatch):
    old_calls = []
    new_calls = []
    on_event()(old_calls.append)
    on_event()(lambda event: new_calls.append(event))
    emit_for("acme", 2)
    fan_out_without_calls()
    with monkeypatch.context() as outdated:
        outdated.setattr(listeners, "_listeners", listeners._listeners[:1])
        inline.run()
    assert (len(old_calls), len(new_calls)) == (2, 0)
    inline.run()
    assert (len(old_calls), len(new_calls)) == (2, 2)


def test_event_that_spans_batches_has_one_call_with_all_endpoints(receiver, monkeypatch):
    monkeypatch.setattr(batch, "plan_batch", partial(plan_batch, size=2))
    counts = []
    on_event()(lambda event: counts.append(event.webhooks))
    EndpointFactory.create_batch(5, tenant_id="acme")
    emit_for("acme")
    inline.run()
    assert counts == [5]


@pytest.mark.parametrize(
    "remove",
    [
        lambda: remove_tenant("acme"),
        lambda: withdraw_events(["order.paid"], tenant="acme", since=db_now("default") - timedelta(hours=1)),
    ],
    ids=["erased", "withdrawn"],
)
def test_waiting_call_of_a_removed_event_is_skipped(remove, clock):
    tenants = []
    on_event()(lambda event: tenants.append(event.tenant_id))
    emit_for("acme")
    emit_for("birch")
    fan_out_without_calls()
    clock.advance(seconds=1)
    remove()
    inline.run_jobs()
    inline.run()
    assert tenants == ["birch"]
    assert not ListenerCall.objects.exists()


def test_waiting_calls_are_pruned_with_their_events(caplog):
    on_event()(print)
    emit_for("acme", 2)
    fan_out_without_calls()
    prune()
    assert ListenerCall.objects.count() == 2
    prune(now=db_now("default") + timedelta(days=31))
    assert not Event.objects.exists()
    assert not ListenerCall.objects.exists()
    assert "2 calls waited until their events were pruned" in caplog.text


def test_backlog_is_reported(clock, monkeypatch):
    on_event()(repr)
    emit_for("acme", 3)
    fan_out_without_calls()
    for minutes, level in ((0, Level.OK), (1, Level.WARNING), (15, Level.FAILED)):
        clock.advance(minutes=minutes)
        (finding,) = check_calls()
        assert finding.level == level
        assert finding.message.startswith("waiting calls: 3; the oldest, of builtins.repr,")
        has_alert = "check_listeners listeners" in find_problems(db_now("default"))
        assert has_alert == (level == Level.FAILED)
    with monkeypatch.context() as renamed:
        renamed.setattr(listeners, "_listeners", [])
        assert "no such listener" in next(check_calls()).fix
    inline.run()
    assert next(check_calls()).level == Level.OK


def test_project_without_listeners_runs_no_statement_for_them(receiver, monkeypatch):
    monkeypatch.setattr(listeners, "_listeners", [])
    emit_for(EndpointFactory().tenant_id)
    with CaptureQueriesContext(connection) as queries:
        inline.run()
        assert not listeners.has_waiting_calls()
        find_problems(db_now("default"))
    assert Delivery.objects.get().state == "delivered"
    assert "listenercall" not in str(list(queries))


@pytest.mark.django_db(transaction=True)
def test_worker_with_wrong_master_keys_makes_no_calls(configure):
    on_event()(repr)
    emit_for(EndpointFactory(events=["user.created"]).tenant_id)
    fan_out_without_calls()
    configure(MASTER_KEYS=[b64encode(b"c" * 32).decode()])
    worker = loop.Worker()
    try:
        wait_for(lambda: worker.idle_at)
    finally:
        assert worker.drain(TIMEOUT_SECONDS)
    assert ListenerCall.objects.count() == 1


def test_invalid_pattern_is_rejected():
    with pytest.raises(ConfigurationError, match="on_event"):
        on_event("order paid")
