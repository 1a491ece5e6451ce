"""Publishing wake-up messages does not block the caller, even when the broker fails."""

import json
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator
from datetime import UTC, datetime, timedelta
from importlib import import_module
from itertools import pairwise
from typing import Any
from unittest.mock import Mock

import celery
import pytest
from django.db import transaction
from kombu.exceptions import OperationalError

from tests.celeryapp import app
from tests.support.pipeline.driving import check_invariants, committed, in_threads
from tests.support.pipeline.factories import EndpointFactory, emit_for
from tests.support.pipeline.fixtures import Wakes
from tests.support.pipeline.receiver import OK, Receiver, reply
from tests.support.timeouts import TIMEOUT_SECONDS
from tests.support.waiting import wait_for
from webhooks_app import beat_schedule
from webhooks_app.actions.access.actor import operator
from webhooks_app.actions.jobs.bulk_retry import bulk_retry
from webhooks_app.destinations import https
from webhooks_app.events import emit
from webhooks_app.models import Delivery
from webhooks_app.pipeline import celery_queue, publisher, wake_ups
from webhooks_app.pipeline.publisher import FAN_OUT, RUN_JOBS, Publisher
from webhooks_app.worker import standalone
from webhooks_app.worker.inline import InlineQueue


class Broker:
    """A fake broker that records messages and can be made to fail or hang."""

    def __init__(self) -> None:
        self.published: list[str] = []
        self.times: list[float] = []
        self.threads: list[str] = []
        self.error: Exception | None = None
        self.open = threading.Event()
        self.open.set()

    def publish(self, task: str) -> None:
        self.times.append(time.monotonic())
        self.threads.append(threading.current_thread().name)
        self.open.wait(TIMEOUT_SECONDS)
        if self.error is not None:
            raise self.error
        self.published.append(task)


@pytest.fixture
def broker(monkeypatch: pytest.MonkeyPatch) -> Iterator[Broker]:
    fake = Broker()
    monkeypatch.setattr(wake_ups, "RETRY_SECONDS", 0.02)
    yield fake
    fake.open.set()


def test_pending_wakeups_are_coalesced(broker: Broker, until: Callable[..., None]):
    mine = Publisher(broker)
    broker.open.clear()
    mine.wake(FAN_OUT)
    until(lambda: broker.times)
    for number in range(100):
        mine.wake(RUN_JOBS if number == 50 else FAN_OUT)
    broker.open.set()
    assert mine.flush(TIMEOUT_SECONDS)
    assert broker.published == [FAN_OUT, FAN_OUT, RUN_JOBS]


def test_messages_have_minimum_interval(broker: Broker):
    mine = Publisher(broker)
    wait_for(lambda: mine.wake(FAN_OUT) or len(broker.times) >= 3, every=0.002)
    assert mine.flush(TIMEOUT_SECONDS)
    assert (
        min(after - before for before, after in pairwise(broker.times))
        >= publisher.MIN_INTERVAL_SECONDS * 0.9
    )


@pytest.mark.parametrize("failure", ["down", "frozen"])
def test_caller_does_not_wait_for_broker(failure: str, broker: Broker, caplog: pytest.LogCaptureFixture):
    mine = Publisher(broker)
    broker.error = ConnectionError("amqp://user:password@host") if failure == "down" else None
    if failure == "frozen":
        broker.open.clear()
    started = time.monotonic()
    for _ in range(200):
        mine.wake(FAN_OUT)
    assert time.monotonic() - started < 10
    wait_for(lambda: len(broker.times) >= (2 if failure == "down" else 1))
    assert not mine.flush(0.05)
    broker.error = None
    broker.open.set()
    assert mine.flush(TIMEOUT_SECONDS)
    assert broker.published[0] == FAN_OUT
    assert ("ConnectionError" in caplog.text) == (failure == "down")
    assert "password" not in caplog.text


def test_unavailable_broker_is_retried_only_after_delay(broker: Broker, monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(wake_ups, "RETRY_SECONDS", 0.1)
    mine = Publisher(broker)
    broker.error = ConnectionError()
    wait_for(lambda: mine.wake(FAN_OUT) or len(broker.times) >= 3, every=0.005)
    tries = list(broker.times)
    broker.error = None
    assert mine.flush(TIMEOUT_SECONDS)
    assert min(after - before for before, after in pairwise(tries)) >= 0.1


def test_message_waits_until_thread_can_be_started(broker: Broker, monkeypatch: pytest.MonkeyPatch):
    def none_left(_: threading.Thread) -> None:
        raise RuntimeError("can't start new thread")

    mine = Publisher(broker)
    with monkeypatch.context() as patch:
        patch.setattr(threading.Thread, "start", none_left)
        mine.wake(RUN_JOBS)
    mine.wake(FAN_OUT)
    assert mine.flush(TIMEOUT_SECONDS)
    assert broker.published == [RUN_JOBS, FAN_OUT]
    assert set(broker.threads) == {"webhooks-publisher"}


@committed
@pytest.mark.parametrize("failure", ["down", "frozen"])
def test_emit_and_commit_do_not_wait_for_the_broker(
    failure: str, broker: Broker, monkeypatch: pytest.MonkeyPatch
):
    mine = Publisher(broker)
    monkeypatch.setattr(publisher, "publisher", lambda: mine)
    broker.error = ConnectionError() if failure == "down" else None
    if failure == "frozen":
        broker.open.clear()
    for _ in range(3):
        started = time.monotonic()
        with transaction.atomic():
            emit("order.paid", {})
        assert time.monotonic() - started < 10
    broker.error = None
    broker.open.set()
    assert mine.flush(TIMEOUT_SECONDS)
    assert FAN_OUT in broker.published


@committed
def test_wakeup_is_immediate_outside_transaction(wakes: Wakes):
    with transaction.atomic():
        publisher.wake_on_commit("default")
        assert wakes.take() == []
    assert wakes.take() == [FAN_OUT]
    publisher.wake_on_commit("default", RUN_JOBS)
    assert wakes.take() == [RUN_JOBS]


@pytest.fixture
def messages() -> Iterator[Callable[[], list[Any]]]:
    """Return the raw messages in the broker's queue."""
    with app.connection_for_read() as connection:
        box = connection.SimpleQueue("webhooks", no_ack=True)
        box.clear()

        def read() -> list[Any]:
            return [box.get_nowait() for _ in range(box.qsize())]

        yield read
        box.clear()
        box.close()


def test_message_contains_only_task_name(messages: Callable[[], list[Any]]):
    """The message has no payload, and expires if unread. A countdown could exceed the broker's timeouts."""
    publisher.CeleryQueue().publish(FAN_OUT)
    (message,) = messages()
    assert message.headers["task"] == "webhooks_app.fan_out"
    assert json.loads(message.body)[:2] == [[], {}]
    assert message.headers["ignore_result"]
    assert message.headers["eta"] is None
    expires = datetime.fromisoformat(message.headers["expires"]) - datetime.now(UTC)
    assert timedelta(seconds=45) < expires < timedelta(seconds=70)


@pytest.mark.parametrize("bulk", [None, "webhooks.bulk"])
def test_job_wakeups_use_bulk_queue(
    bulk: str | None, configure: Callable[..., None], monkeypatch: pytest.MonkeyPatch
):
    configure(BULK_QUEUE_NAME=bulk)
    sent: list[tuple[str, Any]] = []
    monkeypatch.setattr(type(app), "send_task", lambda _, name, **to: sent.append((name, to["queue"])))
    publisher.CeleryQueue().publish(RUN_JOBS)
    assert sent == [("webhooks_app.run_jobs", bulk or "webhooks")]


def test_publisher_reconnects_after_failure(
    messages: Callable[[], list[Any]], monkeypatch: pytest.MonkeyPatch
):
    sender = publisher.CeleryQueue()
    sender.publish(FAN_OUT)
    first = sender._producer
    with monkeypatch.context() as patch:
        patch.setattr(type(app), "send_task", lambda *_, **__: 1 / 0)
        with pytest.raises(ZeroDivisionError):
            sender.publish(FAN_OUT)
    sender.publish(FAN_OUT)
    assert sender._producer is not first
    assert len(messages()) == 2


@pytest.mark.parametrize("transport", ["redis", "rediss", "amqp"])
def test_frozen_redis_blocks_publisher_only_briefly(transport: str):
    """The project controls the broker options, so the publisher sets its own timeouts."""
    calls: list[dict[str, Any]] = []

    class App:
        class conf:
            broker_transport_options = {"socket_timeout": 120, "visibility_timeout": 9}

        def connection_for_write(self, **options: Any) -> Any:
            calls.append(options)
            return type("Connection", (), {"transport_cls": transport})

    celery_queue._create_connection(App())
    options = calls[-1]["transport_options"]
    assert calls[-1]["connect_timeout"] <= 0.5
    assert options["visibility_timeout"] == 9
    if transport.startswith("redis"):
        assert max(options["socket_timeout"], options["socket_connect_timeout"]) <= 0.5
        assert not options["retry_on_timeout"]


@pytest.fixture
def other_app(monkeypatch: pytest.MonkeyPatch) -> celery.Celery:
    """Make another Celery app the current one."""
    other = celery.Celery("other", set_as_current=False)
    monkeypatch.setattr(celery_queue, "current_app", other)
    return other


def test_ping_raises_only_if_broker_is_unreachable(other_app: celery.Celery, monkeypatch: pytest.MonkeyPatch):
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        other_app.conf.broker_url = f"redis://127.0.0.1:{closed.getsockname()[1]}/0"
        with pytest.raises(OperationalError):
            publisher.ping(0.5)
    monkeypatch.undo()
    publisher.ping(1.0)


def test_every_url_of_a_failover_list_is_tried(other_app, monkeypatch):
    other_app.conf.broker_url = ";".join(f"amqp://127.0.0.1:{port}//" for port in (1, 2, 3))
    tried = []

    def establish_connection(transport):
        tried.append(transport.client.port)
        if transport.client.port != 3:
            raise ConnectionRefusedError
        return Mock()

    monkeypatch.setattr("kombu.transport.pyamqp.Transport.establish_connection", establish_connection)
    publisher.ping(TIMEOUT_SECONDS)
    celery_queue._connect(other_app)
    assert tried == [1, 2, 3] * 2


@pytest.mark.parametrize("exchange_type", ["direct", "topic"])
def test_routes_of_the_project_do_not_redirect_messages(other_app, exchange_type):
    import_module("webhooks_app.tasks")
    other_app.conf.broker_url = "memory://"
    route = {"queue": "shop", "exchange": "shop", "routing_key": "shop", "exchange_type": exchange_type}
    other_app.conf.task_routes = {"*": route}
    with other_app.connection_for_write() as connection:
        channel = connection.default_channel
        channel.queue_purge("webhooks")
        celery_queue.CeleryQueue().publish(FAN_OUT)
        for entry in beat_schedule().values():
            other_app.send_task(entry["task"], **entry["options"])
            # django-celery-beat omits empty options.
            stored_options = {name: value for name, value in entry["options"].items() if value}
            other_app.tasks[entry["task"]].apply_async(**stored_options)
        assert channel.queue_purge("webhooks") == 9


def test_scheduled_tasks_are_read_from_beat_schedule(other_app: celery.Celery):
    other_app.conf.beat_schedule = beat_schedule()
    assert publisher.get_scheduled_tasks() == {
        "webhooks_app.tick",
        "webhooks_app.run_jobs",
        "webhooks_app.prune",
        "webhooks_app.alert",
    }
    other_app.conf.beat_schedule = {}
    assert publisher.get_scheduled_tasks() == frozenset()
    other_app.conf.beat_scheduler = "django_celery_beat.schedulers:DatabaseScheduler"
    assert publisher.get_scheduled_tasks() is None


@pytest.fixture
def inline(monkeypatch: pytest.MonkeyPatch) -> None:
    """Run work synchronously in the caller's thread, as the `inline` queue does."""
    mine = Publisher(InlineQueue())
    monkeypatch.setattr(publisher, "publisher", lambda: mine)


@committed
@pytest.mark.usefixtures("inline")
def test_inline_queue_delivers_before_commit_returns(receiver: Receiver):
    endpoint, listener = EndpointFactory(), EndpointFactory(tenant_id=None, events=["webhook.disabled"])
    receiver.script(endpoint, OK, reply(410))
    with transaction.atomic():
        emit("order.paid", {}, tenant=endpoint.tenant_id)
        assert not receiver.requests
    assert len(receiver.to(endpoint)) == 1
    emit_for(endpoint)
    assert len(receiver.to(endpoint)) == 2
    assert b"webhook.disabled" in receiver.to(listener)[0].body
    check_invariants()


@committed
@pytest.mark.usefixtures("inline")
def test_inline_queue_works_from_two_threads(receiver: Receiver):
    endpoint = EndpointFactory()

    def write() -> None:
        for _ in range(10):
            emit_for(endpoint)

    in_threads(write, write)
    assert Delivery.objects.filter(state="delivered").count() == 20
    assert len(set(receiver.ids())) == 20


@committed
@pytest.mark.usefixtures("inline")
def test_inline_queue_runs_jobs_and_their_deliveries_before_commit_returns(receiver: Receiver):
    endpoint = EndpointFactory(policy_overrides={"waits": []})
    receiver.script(endpoint, reply(500))
    emit_for(endpoint)
    assert Delivery.objects.get().state == "exhausted"
    with transaction.atomic():
        job = bulk_retry(operator("command", "test"))
        assert len(receiver.requests) == 1
    job.refresh_from_db()
    assert (job.state, job.done) == ("succeeded", 1)
    assert Delivery.objects.get().state == "delivered"


@committed
@pytest.mark.usefixtures("inline")
def test_inline_queue_allows_emit_from_receiver(receiver: Receiver):
    """Nested work is queued after the current work, at any depth."""
    first, second = EndpointFactory(), EndpointFactory()

    def respond(request: Any) -> Any:
        emit_for(second)
        return OK

    receiver.script(first, respond)
    emit_for(first)
    assert len(receiver.to(second)) == 1


@pytest.fixture
def unset(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    """Reset the publisher to its state at process startup."""
    monkeypatch.undo()
    publisher.reset()
    yield
    publisher.reset()


@pytest.mark.usefixtures("unset")
@pytest.mark.parametrize("kind", ["celery", "inline", "poll"])
def test_queue_setting_selects_queue(kind: str, settings: Any):
    settings.WEBHOOKS = {**settings.WEBHOOKS, "QUEUE": kind}
    assert type(publisher.publisher()._queue).__name__.lower() == f"{kind}queue"


@pytest.mark.once
@committed
@pytest.mark.usefixtures("unset")
def test_run_command_runs_whole_pipeline(receiver: Receiver, monkeypatch: pytest.MonkeyPatch, until: Any):
    """`webhooks_run` needs neither Celery nor a broker."""
    monkeypatch.setattr(https, "transport", lambda: receiver)
    endpoint = EndpointFactory(policy_overrides={"waits": [1], "jitter": 0})
    receiver.script(endpoint, reply(500))
    stop, ended = threading.Event(), []
    thread = threading.Thread(target=lambda: ended.append(standalone.run(stop, interval=0.01)))
    thread.start()
    emit_for(endpoint, 3)
    until(lambda: Delivery.objects.filter(state="delivered").count() == 3)
    job = bulk_retry(operator("command", "test"))
    until(lambda: job.refresh_from_db() or job.state == "succeeded")
    stop.set()
    thread.join(TIMEOUT_SECONDS)
    assert ended == [True]
    assert len(receiver.requests) == 4
    check_invariants()


_SCRIPT = """
import atexit, os, threading, time
times = []
atexit.register(lambda: print("exit took", time.monotonic() - times[0]))
from webhooks_app.pipeline import publisher, wake_ups
atexit.register(lambda: times.append(time.monotonic()))

class Queue:
    def publish(self, task):
        os.write(1, b"published by %d\\n" % os.getpid())

publisher._QUEUES["celery"] = Queue
{body}
"""

_FORK = """
publisher.wake()
publisher.publisher().flush(30)
parent = publisher.publisher()
child = os.fork()
if not child:
    assert publisher.publisher() is not parent
    publisher.wake()
    ok = publisher.publisher().flush(30)
    os._exit(0 if ok else 1)
status = os.waitpid(child, 0)[1]
print("child", child, "parent", os.getpid(), "status", status, flush=True)
"""

_FROZEN = """
class Frozen:
    def publish(self, task):
        threading.Event().wait()

publisher.install(Frozen())
publisher.wake()
"""


def run_script(body: str) -> list[str]:
    command = [sys.executable, "-W", "ignore::DeprecationWarning", "-c", _SCRIPT.format(body=body)]
    done = subprocess.run(command, capture_output=True, text=True, timeout=TIMEOUT_SECONDS, check=True)
    return done.stdout.splitlines()


def test_forked_child_gets_its_own_publisher():
    *published, reported, _ = run_script(_FORK)
    _, child, _, parent, _, status = reported.split()
    assert status == "0"
    assert sorted(published) == sorted([f"published by {parent}", f"published by {child}"])


_FORK_DURING_MESSAGE = """
class Gated:
    def publish(self, task):
        with shared_lock:
            has_started.set()
            gate.wait()

shared_lock, has_started, gate = threading.Lock(), threading.Event(), threading.Event()
publisher.install(Gated())
publisher.wake()
has_started.wait()
"""


def test_fork_waits_for_a_message_in_progress():
    lines = run_script(f"""
wake_ups.PUBLISH_FORK_WAIT_SECONDS = 100
{_FORK_DURING_MESSAGE}
os.register_at_fork(before=threading.Timer(0.1, gate.set).start)
if not os.fork():
    os._exit(shared_lock.locked())
publisher.wake()
print(os.wait()[1], publisher.publisher().flush(100))
""")
    assert lines[0] == "0 True"


def test_forks_do_not_wait_for_a_frozen_broker():
    lines = run_script(f"""
wake_ups.LOAD_FORK_WAIT_SECONDS = 1000
{_FORK_DURING_MESSAGE}
for _ in range(3):
    os.fork() or os._exit(0)
    os.wait()
gate.set()
print(publisher.publisher().flush(100))
""")
    assert lines[0] == "True"


def test_last_wakeup_is_published_at_exit():
    published, _ = run_script("publisher.wake()")
    assert published.startswith("published by")


def test_frozen_broker_delays_exit_by_at_most_half_a_second():
    elapsed = float(run_script(_FROZEN)[-1].rpartition(" ")[2])
    assert 0.4 < elapsed < 10
