"""The prefork, threads and solo pools shut down gracefully. The gevent and eventlet pools are rejected."""

import os
import signal
import threading
import time

import pytest

from scripts.servers.processes import wait_until
from tests.e2e.host_tasks import HOLD
from tests.e2e.invariants import check
from tests.e2e.processes import ProcessError
from tests.support.net.receiver import Reply
from tests.support.timeouts import TIMEOUT_SECONDS


@pytest.mark.parametrize("pool", ["prefork", "threads", pytest.param("solo", marks=pytest.mark.chaos)])
def test_deploy_in_the_middle_of_a_batch(stage, pool):
    """After SIGTERM with eight requests in flight, the worker records all of them before it exits."""
    release = threading.Event()
    for name in ("a", "b"):
        stage.receiver.on(name, Reply(gate=release))
        stage.endpoint(name)
    worker = stage.worker(pool=pool, concurrency=1)
    events = stage.emit(12)
    stage.until(lambda: len(stage.receiver.posts) == 8, "eight requests hang")
    worker.terminate()
    stage.until(lambda: worker.said("Warm shutdown"), "the worker knows")
    # An idle worker would have exited by now, but this one must wait for its requests.
    assert not wait_until(lambda: not worker.running, seconds=1.5)
    release.set()
    # If a task ends during the shutdown, Celery's pool process can wait 30 seconds for its result to be read.
    assert worker.wait(TIMEOUT_SECONDS) == 0
    recorded = stage.value("SELECT count(*) FROM webhooks_app_attempt WHERE status = 'succeeded'")
    leases = stage.value("SELECT count(*) FROM webhooks_app_delivery WHERE lease_token IS NOT NULL")
    assert (recorded, leases) == (8, 0)
    assert len(stage.receiver.posts) == 8, "it went on sending"
    stage.worker(pool=pool, concurrency=1)
    stage.tick()
    stage.settle()
    report = check(stage.receiver.posts, events, endpoints=2)
    assert report.unrecorded_requests == 0
    assert report.attempts == 24


@pytest.mark.chaos
def test_waiting_deliveries_survive_a_deploy(stage):
    """Deliveries held by `max_in_flight=1` use no attempts and are sent in order after the restart."""
    stage.receiver.on("a", Reply(delay=0.2))
    stage.endpoint(max_in_flight=1)
    worker = stage.worker(concurrency=1)
    stage.tick()
    events = stage.emit(10)
    stage.until(lambda: stage.receiver.count("a") >= 3, "it has begun")
    worker.terminate()
    assert worker.wait(10) == 0
    waiting = stage.rows("SELECT attempts, lapses FROM webhooks_app_delivery WHERE state = 'pending'")
    assert waiting
    assert set(waiting) == {(0, 0)}
    stage.worker(concurrency=2)
    stage.settle()
    report = check(stage.receiver.posts, events, endpoints=1)
    assert (report.attempts, report.unrecorded_requests) == (10, 0)
    assert [post.event_id for post in stage.receiver.posts] == events
    assert stage.receiver.peak["/a"] == 1


def test_every_process_of_a_pool_finds_work_by_itself(stage):
    """Under light load, Celery sends every message to the same process, which may be slow or frozen."""
    stage.endpoint()
    worker = stage.worker(concurrency=2)
    for frozen in worker.children:
        os.kill(frozen, signal.SIGSTOP)
        try:
            stage.emit_many(3)
            stage.settle()
        finally:
            os.kill(frozen, signal.SIGCONT)


def test_green_threads_are_rejected(stage):
    """The worker exits immediately with a message that names an alternative."""
    pool = "tests.e2e.green_pool_like_gevent:TaskPool"
    stage.choice.celery["worker_pool"] = pool
    with pytest.raises(ProcessError, match=r"cannot send webhooks\. Serve the queue webhooks"):
        stage.worker(pool="custom", environment={"CELERY_CUSTOM_WORKER_POOL": pool})


def test_green_threads_may_serve_other_queues(stage):
    pool = "tests.e2e.green_pool_like_gevent:TaskPool"
    stage.choice.webhooks["QUEUE_NAME"] = "elsewhere"
    stage.worker(pool="custom", queue="mail", environment={"CELERY_CUSTOM_WORKER_POOL": pool})


def test_sigterm_to_every_process_of_the_worker(stage):
    """systemd's default (KillMode=control-group) signals the pool processes too, while requests hang."""
    release = threading.Event()
    stage.receiver.on("a", Reply(gate=release))
    stage.endpoint()
    worker = stage.worker(concurrency=1)
    events = stage.emit(4)
    stage.until(lambda: stage.receiver.count("a") == 4, "requests hang")
    worker.terminate_all()
    stage.until(lambda: worker.said("Warm shutdown"), "the worker knows")
    release.set()
    worker.wait(15)
    stage.worker(concurrency=1)
    stage.tick()
    stage.settle()
    report = check(stage.receiver.posts, events, endpoints=1)
    assert report.unrecorded_requests == 0


def start_with_open_requests(stage, **options):
    """Return a worker with four open requests, and the event that lets the receiver respond."""
    release = threading.Event()
    stage.receiver.on("a", Reply(gate=release))
    stage.endpoint(policy_overrides={"total_timeout": 60.0})
    worker = stage.worker(concurrency=1, **options)
    stage.emit(4)
    stage.until(lambda: stage.receiver.count("a") == 4, "requests hang")
    return worker, release


@pytest.mark.parametrize("first_signal", ["terminate", "terminate_all"])
def test_repeated_sigterm_does_not_end_the_shutdown(stage, first_signal):
    """Heroku can signal every process several times."""
    worker, release = start_with_open_requests(stage)
    getattr(worker, first_signal)()
    for _ in range(3):
        time.sleep(0.5)
        worker.terminate_all()
    release.set()
    worker.wait(30)
    assert stage.value("SELECT count(*) FROM webhooks_app_attempt WHERE status = 'succeeded'") == 4


def test_repeated_cold_shutdown_does_not_wait_for_requests(stage):
    """Celery then ends its pool processes with SIGTERM."""
    worker, release = start_with_open_requests(stage)
    worker.terminate()
    stage.until(lambda: worker.said("Warm shutdown"), "the worker knows")
    for _ in range(3):
        if not wait_until(lambda: not worker.running, seconds=1.5):
            os.kill(worker.pid, signal.SIGQUIT)
    worker.wait(15)
    release.set()
    assert stage.value("SELECT count(*) FROM webhooks_app_attempt") == 0


def test_time_limit_ends_a_process_with_open_requests(stage, tmp_path):
    worker, release = start_with_open_requests(stage, arguments=["--time-limit", "1"])
    (process,) = worker.children
    stage.send(HOLD, str(tmp_path / "running"))
    stage.until(lambda: process not in worker.children, "the process has ended", seconds=20)
    release.set()
    assert worker.said("Hard time limit")


@pytest.mark.chaos
def test_recycled_pool_processes(stage):
    """worker_max_tasks_per_child: a process that is replaced records its open requests first."""
    stage.choice.celery["worker_max_tasks_per_child"] = 2
    stage.receiver.on("a", Reply(delay=1.5))
    stage.endpoint()
    worker = stage.worker(concurrency=1)
    first = worker.children
    events = stage.emit_many(24)
    stage.until(lambda: bool(stage.receiver.posts), "a request is open")
    # With regular ticks, a busy machine would replace every process before its first pass.
    for _ in range(2):
        stage.send("webhooks_app.tick")
    stage.until(lambda: worker.children != first, "the process is replaced")
    stage.settle()
    report = check(stage.receiver.posts, events, endpoints=1)
    assert (report.attempts, report.unrecorded_requests) == (24, 0)
