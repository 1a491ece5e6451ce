"""PostgreSQL's notifications wake `webhooks_run`, which polls as usual whenever they cannot arrive.

The worker's poll while it listens is too rare to deliver anything, so each event shows what woke it.
"""

import time
from contextlib import closing

import psycopg
import pytest
from django.db import OperationalError, connections, transaction

from scripts.servers.pgbouncer import PgBouncer
from tests.e2e.broker import redis_broker
from tests.e2e.invariants import check
from tests.e2e.listening import LISTENERS, RARE_POLLS, deliver_one_at_a_time, start_worker, wait_for_listener
from tests.e2e.settings import ALIAS
from tests.support.plugins.servers import requires
from webhooks_app import emit
from webhooks_app.db.notify import Subscription
from webhooks_app.ops.doctor import Level, wake_ups
from webhooks_app.pipeline import notifier, publisher


@pytest.fixture
def stage(make_stage, redis_url):
    stage = make_stage(redis_broker(redis_url), QUEUE="notify")
    stage.endpoint()
    return stage


def test_notification_wakes_the_worker_also_after_its_listener_is_dropped(stage):
    command = start_worker(stage)
    wait_for_listener(stage)
    events = deliver_one_at_a_time(stage)
    first_pid = stage.value(f"SELECT pid {LISTENERS}")
    stage.rows("SELECT pg_terminate_backend(%s, 10000)", first_pid)
    events += stage.emit()
    stage.settle()
    wait_for_listener(stage)
    events += deliver_one_at_a_time(stage) + stage.emit(30)
    stage.settle()
    assert check(stage.receiver.posts, events, endpoints=1).posts == len(events)
    assert [finding.level for finding in wake_ups.check_wake_ups()] == [Level.OK]
    command.terminate()
    assert command.wait(15) == 0


@pytest.mark.parametrize("sender", ["a burst", "an earlier release"])
def test_event_whose_notification_is_merged_is_sent(stage, monkeypatch, sender):
    """The last event follows the passes for the others, and only the listener's second wake-up finds it."""
    monkeypatch.setattr(notifier, "MERGE_SECONDS", 3.0)
    monkeypatch.setattr(notifier, "BURST_SECONDS", 3.0)
    if sender == "an earlier release":
        monkeypatch.setattr(publisher, "wake_for_events_on_commit", publisher.wake_on_commit)
    start_worker(stage, {**RARE_POLLS, "webhooks_app.worker.listener:MERGE_SECONDS": 3.0})
    wait_for_listener(stage)
    events = deliver_one_at_a_time(stage)
    assert check(stage.receiver.posts, events, endpoints=1).posts == 3


def test_transaction_notifies_once_in_a_way_that_earlier_releases_understand(stage):
    with psycopg.connect(stage.choice.database, autocommit=True) as listener:
        listener.execute("LISTEN webhooks_app")
        time.sleep(notifier.MERGE_SECONDS)
        with transaction.atomic(using=ALIAS):
            for _ in range(3):
                emit("order.paid", {}, tenant="t")
        listener.execute("NOTIFY webhooks_app, 'end'")
        payloads = [message.payload for message in listener.notifies(timeout=10, stop_after=3)]
    assert payloads == ["webhooks_app.new_events", "webhooks_app.fan_out", "end"]


def test_polling_finds_an_event_without_a_notification(stage, monkeypatch):
    monkeypatch.setattr(notifier, "notify", lambda *_: 1 / 0)
    start_worker(stage, {})
    wait_for_listener(stage)
    events = deliver_one_at_a_time(stage, 1)
    assert check(stage.receiver.posts, events, endpoints=1).posts == 1


def test_notification_follows_the_commit_on_the_callers_connection(stage):
    with psycopg.connect(stage.choice.database, autocommit=True) as listener:
        listener.execute("LISTEN webhooks_app")
        with pytest.raises(ZeroDivisionError), transaction.atomic(using=ALIAS):  # noqa: PT012
            emit("order.paid", {}, tenant="t")
            raise ZeroDivisionError
        time.sleep(notifier.MERGE_SECONDS)
        before_wake_up = []
        with transaction.atomic(using=ALIAS):
            transaction.on_commit(lambda: before_wake_up.extend(listener.notifies(timeout=0.2)), using=ALIAS)
            emit("order.paid", {}, tenant="t")
            notifier.NotifyQueue().publish("webhooks_app.fan_out")
        [_, message] = listener.notifies(timeout=10, stop_after=2)
    assert before_wake_up == []
    assert message.pid == stage.value("SELECT pg_backend_pid()")


def test_lost_connection_does_not_fail_the_caller(stage, caplog):
    def terminate_session():
        with psycopg.connect(stage.choice.database, autocommit=True) as other:
            other.execute("SELECT pg_terminate_backend(%s, 10000)", [pid])

    pid = stage.value("SELECT pg_backend_pid()")
    time.sleep(notifier.MERGE_SECONDS)
    with transaction.atomic(using=ALIAS):
        transaction.on_commit(terminate_session, using=ALIAS)
        emit("order.paid", {}, tenant="t")
    assert [record.levelname for record in caplog.records] == ["WARNING"]
    assert connections[ALIAS].errors_occurred  # Django replaces the connection after the request.
    connections[ALIAS].close()
    notifier.NotifyQueue().publish("webhooks_app.fan_out")
    assert connections[ALIAS].connection is None
    assert stage.open() == 1


@requires("pgbouncer")
def test_worker_behind_a_transaction_pooler_polls(stage):
    with PgBouncer(stage.choice.database) as pooler:
        stage.choice.database = pooler.url
        command = start_worker(stage)
        stage.until(lambda: command.said("do not arrive"), "the worker has tested the notifications")
        events = deliver_one_at_a_time(stage)
        assert check(stage.receiver.posts, events, endpoints=1).posts == 3
        assert stage.value(f"SELECT count(*) {LISTENERS}") == 0
        connections[ALIAS].close()
        connections[ALIAS].settings_dict["PORT"] = pooler.port
        [finding] = wake_ups.check_wake_ups()
    assert (finding.level, "polls" in finding.message) == (Level.WARNING, True)


@requires("pgbouncer")
@pytest.mark.parametrize("pooled", ["worker", "web"])
def test_notifications_pass_a_session_pooler_and_a_web_processes_pooler(stage, pooled):
    with PgBouncer(
        stage.choice.database, pool_mode="session" if pooled == "worker" else "transaction"
    ) as pooler:
        if pooled == "worker":
            stage.choice.database = pooler.url
        else:
            connections[ALIAS].close()
            connections[ALIAS].settings_dict["PORT"] = pooler.port
        start_worker(stage)
        wait_for_listener(stage)
        events = deliver_one_at_a_time(stage)
        assert check(stage.receiver.posts, events, endpoints=1).posts == 3


def test_subscription_ends_on_a_former_primary_that_keeps_its_sessions(stage):
    with closing(connections[ALIAS].copy()) as connection:
        subscription = Subscription(connection, notifier.CHANNEL)
        connection.cursor().execute("SET default_transaction_read_only = on")
        with pytest.raises(OperationalError, match="read-only"):
            subscription.renew()
