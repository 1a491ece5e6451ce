"""In-process event listeners that a project registers."""

import threading
from base64 import b64encode
from datetime import timedelta
from functools import partial
from typing import Any

import pytest
from django.db import connection
from django.test.utils import CaptureQueriesContext
from django.utils import translation
from django.utils.timezone import activate, get_current_timezone_name

from tests.support.pipeline.factories import EndpointFactory, emit_for
from tests.support.pipeline.receiver import Receiver
from tests.support.plans import explained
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
from webhooks_app.pipeline.reporting.listener_calls import CallQueue, has_waiting_calls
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


def test_interrupted_call_is_repeated(clock):
    calls = []

    @on_event()
    def die_once(event):
        calls.append(event.event_id)
        if len(calls) == 1:
            raise KeyboardInterrupt

    first, second = emit_for("acme", 2)
    with pytest.raises(KeyboardInterrupt):
        inline.run()
    inline.run()
    assert calls == [first.id, second.id]
    clock.advance(seconds=61)
    inline.run()
    assert calls == [first.id, second.id, first.id]
    assert not ListenerCall.objects.exists()


@pytest.mark.parametrize("position", [0, 1, 2])
def test_call_that_ends_its_worker_is_reported_and_fails_alone(clock, position):
    """Each crash interrupts all calls that the worker has claimed."""
    functions = [on_event()(lambda event: None) for _ in range(3)]
    emit_for("acme")
    fan_out_without_calls()
    crash_count = 0
    for _ in range(6):
        queue = CallQueue()
        queue.look_again()
        calls = queue.advance([])
        while calls and all(call.listener.function is not functions[position] for call in calls):
            calls = queue.advance(calls)
        crash_count += bool(calls)
        clock.advance(seconds=61)
    name = listeners.list_listener_names()[position]
    assert (crash_count, list(ListenerCall.objects.values_list("listener", flat=True))) == (3, [name])
    waiting, abandoned = check_calls()
    assert (waiting.level, abandoned.level) == (Level.OK, Level.WARNING)
    assert f"interrupted 3 times, and are not repeated (1 of {name})" in abandoned.message
    assert "check_listeners interrupted listeners" in find_problems(db_now("default"))
    assert not has_waiting_calls()
    ListenerCall.objects.update(attempts=0)
    inline.run()
    assert not ListenerCall.objects.exists()


def test_inline_call_neither_gets_nor_changes_the_language_of_its_caller():
    languages = []

    @on_event()
    def switch_language(event):
        languages.append(translation.get_language())
        translation.activate("de")

    default = translation.get_language()
    emit_for("acme", 2)
    with translation.override("fr"):
        inline.run()
        assert (languages, translation.get_language()) == ([default] * 2, "fr")


@pytest.mark.django_db(transaction=True)
def test_listeners_of_a_worker_inherit_neither_state_nor_delays():
    state = threading.local()
    proceed = threading.Event()
    seen = []
    database_connections = set()
    on_event()(lambda event: proceed.wait(TIMEOUT_SECONDS))

    @on_event()
    def change_state(event):
        seen.append(
            (event.event_id, translation.get_language(), get_current_timezone_name(), dict(vars(state)))
        )
        translation.activate("de")
        activate("Asia/Tokyo")
        state.tenant = event.tenant_id
        assert event.data() is not None
        database_connections.add(connection.connection)

    events = emit_for("acme", 5)
    worker = loop.Worker()
    try:
        wait_for(lambda: len(seen) == 5, TIMEOUT_SECONDS / 2)
    finally:
        proceed.set()
        assert worker.drain(TIMEOUT_SECONDS)
    clean = (translation.get_language(), get_current_timezone_name(), {})
    assert seen == [(event.id, *clean) for event in events]
    assert len(database_connections) < 3


@pytest.mark.pg
@pytest.mark.slow
@pytest.mark.parametrize("is_analyzed", [False, True])
def test_claim_does_not_read_the_backlog_of_another_listener(is_analyzed):
    on_event("backlog.*")(repr)
    on_event("order.*")(ascii)
    values = {
        "listener": "builtins.repr",
        "event_id": "e",
        "endpoint_count": 0,
        "created_at": db_now("default"),
    }
    event, _ = emit_for("acme", 2)  # EXPLAIN claims one call too.
    ListenerCall.objects.bulk_create(ListenerCall(**values) for _ in range(5_000))
    fan_out_without_calls()
    ListenerCall.objects.update(event_id=event.id)
    if is_analyzed:
        with connection.cursor() as cursor:
            cursor.execute("ANALYZE webhooks_app_listenercall")
    queue = CallQueue()
    queue.look_again()
    with explained(analyze=True) as plans:
        assert len(queue.advance([])) == 2
    assert plans.most_read("webhooks_app_listenercall") <= 4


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
        assert not has_waiting_calls()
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
