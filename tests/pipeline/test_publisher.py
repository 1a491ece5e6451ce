"""Wakes: a caller goes on at once, whatever the broker does, and workers find the work all the same."""

import json
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator
from datetime import UTC, datetime, timedelta
from itertools import pairwise
from typing import Any

import celery
import pytest
from django.db import transaction
from kombu.exceptions import OperationalError

from tests.celeryapp import app
from tests.patience import PATIENCE
from webhooks_app import beat_schedule
from webhooks_app.actions.access.actor import operator
from webhooks_app.actions.jobs.bulk_retry import bulk_retry
from webhooks_app.destinations import https
from webhooks_app.events import emit
from webhooks_app.models import Delivery
from webhooks_app.pipeline import publisher
from webhooks_app.pipeline.publisher import FAN_OUT, RUN_JOBS, Publisher
from webhooks_app.worker import standalone
from webhooks_app.worker.inline import InlineQueue

from .conftest import Wakes
from .driving import check_books, committed, in_threads
from .factories import EndpointFactory, emit_for
from .receiver import OK, Receiver, reply


class Broker:
    """Notes what it is sent, and fails or hangs when told to."""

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
        self.open.wait(PATIENCE)
        if self.error is not None:
            raise self.error
        self.published.append(task)


@pytest.fixture
def broker(monkeypatch: pytest.MonkeyPatch) -> Iterator[Broker]:
    fake = Broker()
    monkeypatch.setattr(publisher, "RETRY_SECONDS", 0.02)
    yield fake
    fake.open.set()


def test_wakes_that_wait_become_one(broker: Broker, until: Callable[..., None]):
    mine = Publisher(broker)
    broker.open.clear()
    mine.wake(FAN_OUT)
    until(lambda: broker.times)
    for number in range(100):
        mine.wake(RUN_JOBS if number == 50 else FAN_OUT)
    broker.open.set()
    assert mine.flush(PATIENCE)
    assert broker.published == [FAN_OUT, FAN_OUT, RUN_JOBS]


def test_there_is_a_gap_between_two_messages(broker: Broker):
    mine = Publisher(broker)
    for _ in range(20):
        mine.wake(FAN_OUT)
        time.sleep(0.002)
    assert mine.flush(PATIENCE)
    assert len(broker.times) < 20
    assert (
        min(after - before for before, after in pairwise(broker.times))
        >= publisher.MIN_INTERVAL_SECONDS * 0.9
    )


@pytest.mark.parametrize("trouble", ["down", "frozen"])
def test_the_caller_goes_on_at_once(trouble: str, broker: Broker, caplog: pytest.LogCaptureFixture):
    """B011"""
    mine = Publisher(broker)
    broker.error = ConnectionError("amqp://user:password@host") if trouble == "down" else None
    if trouble == "frozen":
        broker.open.clear()
    started = time.monotonic()
    for _ in range(200):
        mine.wake(FAN_OUT)
    assert time.monotonic() - started < 10
    assert not mine.flush(0.05)
    broker.error = None
    broker.open.set()
    assert mine.flush(PATIENCE)
    assert broker.published[0] == FAN_OUT
    assert ("ConnectionError" in caplog.text) == (trouble == "down")
    assert "password" not in caplog.text


def test_a_dead_broker_is_asked_again_after_a_pause_only(broker: Broker, monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(publisher, "RETRY_SECONDS", 0.1)
    mine = Publisher(broker)
    broker.error = ConnectionError()
    for _ in range(50):
        mine.wake(FAN_OUT)
        time.sleep(0.005)
    tries = list(broker.times)
    broker.error = None
    assert mine.flush(PATIENCE)
    assert len(tries) > 1
    assert min(after - before for before, after in pairwise(tries)) >= 0.1


def test_without_threads_the_caller_publishes_and_leaves_a_dead_broker_alone(
    broker: Broker, monkeypatch: pytest.MonkeyPatch, until: Callable[..., None]
):
    """B011"""
    monkeypatch.setattr(publisher, "threads_work", lambda: False)
    monkeypatch.setattr(publisher, "PAUSE_SECONDS", 0.2)
    mine = Publisher(broker)
    mine.wake(FAN_OUT)
    assert broker.published == [FAN_OUT]
    assert broker.threads == [threading.current_thread().name]
    broker.error = ConnectionError()
    for _ in range(50):
        mine.wake(FAN_OUT)
    assert len(broker.times) == 2
    broker.error = None
    until(lambda: mine.wake(FAN_OUT) or len(broker.published) > 1)
    assert broker.times[2] - broker.times[1] >= 0.2


def test_where_no_thread_can_start_the_caller_publishes_and_gets_one_later(
    broker: Broker, monkeypatch: pytest.MonkeyPatch
):
    def none_left(_: threading.Thread) -> None:
        raise RuntimeError("can't start new thread")

    mine = Publisher(broker)
    with monkeypatch.context() as patch:
        patch.setattr(threading.Thread, "start", none_left)
        mine.wake(FAN_OUT)
    mine.wake(FAN_OUT)
    assert mine.flush(PATIENCE)
    assert broker.threads == [threading.current_thread().name, "webhooks-publisher"]


@pytest.mark.parametrize(
    ("options", "works"), [(None, True), ({}, False), ({"enable-threads": True}, True), ({"x": 1}, False)]
)
def test_threads_need_an_option_of_uwsgi(
    options: dict[str, object] | None, works: bool, monkeypatch: pytest.MonkeyPatch
):
    monkeypatch.delitem(sys.modules, "uwsgi", raising=False)
    if options is not None:
        monkeypatch.setitem(sys.modules, "uwsgi", type("uwsgi", (), {"opt": options}))
    assert publisher.threads_work() is works


@committed
@pytest.mark.parametrize("trouble", ["down", "frozen"])
def test_emit_and_commit_do_not_wait_for_the_broker(
    trouble: str, broker: Broker, monkeypatch: pytest.MonkeyPatch
):
    """B011"""
    mine = Publisher(broker)
    monkeypatch.setattr(publisher, "publisher", lambda: mine)
    broker.error = ConnectionError() if trouble == "down" else None
    if trouble == "frozen":
        broker.open.clear()
    for _ in range(3):
        started = time.monotonic()
        with transaction.atomic():
            emit("order.paid", {})
        assert time.monotonic() - started < 10
    broker.error = None
    broker.open.set()
    assert mine.flush(PATIENCE)
    assert FAN_OUT in broker.published


@committed
def test_outside_a_transaction_the_wake_comes_at_once(wakes: Wakes):
    with transaction.atomic():
        publisher.wake_on_commit("default")
        assert wakes.take() == []
    assert wakes.take() == [FAN_OUT]
    publisher.wake_on_commit("default", RUN_JOBS)
    assert wakes.take() == [RUN_JOBS]


@pytest.fixture
def messages() -> Iterator[Callable[[], list[Any]]]:
    """Return what lies in the broker's queue, raw."""
    with app.connection_for_read() as connection:
        box = connection.SimpleQueue("webhooks", no_ack=True)
        box.clear()

        def read() -> list[Any]:
            return [box.get_nowait() for _ in range(box.qsize())]

        yield read
        box.clear()
        box.close()


def test_a_message_names_a_task_and_nothing_else(messages: Callable[[], list[Any]]):
    """B001, B003, B058: no payload, no countdown, and one that nobody reads ends by itself."""
    publisher.CeleryQueue().publish(FAN_OUT)
    (message,) = messages()
    assert message.headers["task"] == "webhooks_app.fan_out"
    assert json.loads(message.body)[:2] == [[], {}]
    assert message.headers["ignore_result"]
    assert message.headers["eta"] is None
    expires = datetime.fromisoformat(message.headers["expires"]) - datetime.now(UTC)
    assert timedelta(seconds=45) < expires < timedelta(seconds=70)


@pytest.mark.parametrize("bulk", [None, "webhooks.bulk"])
def test_jobs_are_called_for_in_the_bulk_queue(
    bulk: str | None, configure: Callable[..., None], monkeypatch: pytest.MonkeyPatch
):
    configure(BULK_QUEUE_NAME=bulk)
    sent: list[tuple[str, Any]] = []
    monkeypatch.setattr(type(app), "send_task", lambda _, name, **to: sent.append((name, to["queue"])))
    publisher.CeleryQueue().publish(RUN_JOBS)
    assert sent == [("webhooks_app.run_jobs", bulk or "webhooks")]


def test_after_a_failure_it_dials_anew(messages: Callable[[], list[Any]], monkeypatch: pytest.MonkeyPatch):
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
def test_a_frozen_redis_holds_the_publisher_for_a_moment_only(transport: str):
    """B011: the broker's options are the host's, so the sender brings its own."""
    asked: list[dict[str, Any]] = []

    class App:
        class conf:
            broker_transport_options = {"socket_timeout": 120, "visibility_timeout": 9}

        def connection_for_write(self, **options: Any) -> Any:
            asked.append(options)
            return type("Connection", (), {"transport_cls": transport})

    publisher._create_connection(App())
    options = asked[-1]["transport_options"]
    assert asked[-1]["connect_timeout"] <= 0.5
    assert options["visibility_timeout"] == 9
    if transport.startswith("redis"):
        assert max(options["socket_timeout"], options["socket_connect_timeout"]) <= 0.5
        assert not options["retry_on_timeout"]


@pytest.fixture
def other_app(monkeypatch: pytest.MonkeyPatch) -> celery.Celery:
    """Make another Celery app the current one."""
    other = celery.Celery("other", set_as_current=False)
    monkeypatch.setattr(celery, "current_app", other)
    return other


def test_reaching_the_broker(other_app: celery.Celery, monkeypatch: pytest.MonkeyPatch):
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        other_app.conf.broker_url = f"redis://127.0.0.1:{closed.getsockname()[1]}/0"
        with pytest.raises(OperationalError):
            publisher.ping(0.5)
    monkeypatch.undo()
    publisher.ping(1.0)


def test_the_hosts_periodic_tasks(other_app: celery.Celery):
    other_app.conf.beat_schedule = beat_schedule()
    assert publisher.scheduled_tasks() == {
        "webhooks_app.tick",
        "webhooks_app.run_jobs",
        "webhooks_app.prune",
        "webhooks_app.alert",
    }
    other_app.conf.beat_schedule = {}
    assert publisher.scheduled_tasks() == frozenset()
    other_app.conf.beat_scheduler = "django_celery_beat.schedulers:DatabaseScheduler"
    assert publisher.scheduled_tasks() is None


@pytest.fixture
def inline(monkeypatch: pytest.MonkeyPatch) -> None:
    """Work at once in the caller's thread, as the setting QUEUE `inline` does."""
    mine = Publisher(InlineQueue())
    monkeypatch.setattr(publisher, "publisher", lambda: mine)


@committed
@pytest.mark.usefixtures("inline")
def test_inline_everything_is_done_when_the_commit_returns(receiver: Receiver):
    endpoint, listener = EndpointFactory(), EndpointFactory(tenant_id=None, events=["webhook.disabled"])
    receiver.script(endpoint, OK, reply(410))
    with transaction.atomic():
        emit("order.paid", {}, tenant=endpoint.tenant_id)
        assert not receiver.requests
    assert len(receiver.to(endpoint)) == 1
    emit_for(endpoint)
    assert len(receiver.to(endpoint)) == 2
    assert b"webhook.disabled" in receiver.to(listener)[0].body
    check_books()


@committed
@pytest.mark.usefixtures("inline")
def test_inline_from_two_threads(receiver: Receiver):
    """B136"""
    endpoint = EndpointFactory()

    def write() -> None:
        for _ in range(10):
            emit_for(endpoint)

    in_threads(write, write)
    assert Delivery.objects.filter(state="delivered").count() == 20
    assert len(set(receiver.ids())) == 20


@committed
@pytest.mark.usefixtures("inline")
def test_inline_jobs_are_done_and_what_they_queue_is_sent_when_the_commit_returns(receiver: Receiver):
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
def test_inline_may_emit_from_a_receiver(receiver: Receiver):
    """What follows from the work is queued behind it, however deep."""
    first, second = EndpointFactory(), EndpointFactory()

    def answer(request: Any) -> Any:
        emit_for(second)
        return OK

    receiver.script(first, answer)
    emit_for(first)
    assert len(receiver.to(second)) == 1


@pytest.fixture
def unset(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    """Let the process find its publisher anew, as at its start."""
    monkeypatch.undo()
    publisher.reset()
    yield
    publisher.reset()


@pytest.mark.usefixtures("unset")
@pytest.mark.parametrize("kind", ["celery", "inline", "poll"])
def test_the_setting_names_the_queue(kind: str, settings: Any):
    settings.WEBHOOKS = {**settings.WEBHOOKS, "QUEUE": kind}
    assert type(publisher.publisher()._queue).__name__.lower() == f"{kind}queue"


@pytest.mark.once
@committed
@pytest.mark.usefixtures("unset")
def test_one_process_runs_it_all(receiver: Receiver, monkeypatch: pytest.MonkeyPatch, until: Any):
    """B136: `webhooks_run`, without Celery and a broker."""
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
    thread.join(PATIENCE)
    assert ended == [True]
    assert len(receiver.requests) == 4
    check_books()


_SCRIPT = """
import atexit, os, threading, time
times = []
atexit.register(lambda: print("exit took", time.monotonic() - times[0]))
from webhooks_app.pipeline import publisher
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
    done = subprocess.run(command, capture_output=True, text=True, timeout=PATIENCE, check=True)
    return done.stdout.splitlines()


def test_after_a_fork_the_child_has_a_publisher_of_its_own():
    *published, told, _ = run_script(_FORK)
    _, child, _, parent, _, status = told.split()
    assert status == "0"
    assert sorted(published) == sorted([f"published by {parent}", f"published by {child}"])


def test_the_last_wake_is_published_at_exit():
    published, _ = run_script("publisher.wake()")
    assert published.startswith("published by")


def test_a_frozen_broker_holds_up_the_exit_for_half_a_second_at_most():
    took = float(run_script(_FROZEN)[-1].rpartition(" ")[2])
    assert 0.4 < took < 10
