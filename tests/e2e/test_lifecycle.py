"""Every kind of worker starts its threads without a message, stops on SIGTERM and reports a stuck loop."""

import os
import signal
import subprocess
import sys
import time
from dataclasses import replace
from pathlib import Path

import psycopg
import pytest

from scripts.servers.processes import wait_until
from tests.e2e.broker import redis_broker
from tests.e2e.host_tasks import HOLD
from tests.e2e.invariants import check
from tests.e2e.processes import ROOT, Worker
from tests.e2e.settings import ALIAS
from tests.e2e.stage import QUICK
from tests.support.net.receiver import Reply
from webhooks_app.actions.jobs.bulk_retry import bulk_retry
from webhooks_app.models import InboundEvent, Job, PipelineLock
from webhooks_app.pipeline import publisher

from .run_command import RunCommand, run_command

NOTIFICATIONS = "webhooks_app.notifications.thread"
SPAWN = pytest.param("spawn", marks=pytest.mark.chaos)


@pytest.fixture
def stage(stage):
    """An installation without beat, whose wake-up messages are all lost."""
    publisher.install(publisher.PollQueue())
    stage.choice.constants[f"{NOTIFICATIONS}:FIRST_RUN_DELAY_SECONDS"] = 0
    return stage


def start(stage, kind, **options):
    if kind == "command":
        return run_command(stage)
    if kind == "spawn":
        stage.choice.celery["worker_pool_start_method"] = "spawn"
    return stage.worker(pool="prefork" if kind == "spawn" else kind, **options)


def has_notified():
    return PipelineLock.objects.using(ALIAS).filter(name="notifications", value__gt=0).exists()


def has_succeeded(job):
    return Job.objects.using(ALIAS).filter(pk=job.pk, state="succeeded").exists()


def probe(directory, max_age):
    return subprocess.run(
        [sys.executable, "-m", "webhooks_app.liveness", "--max-age", str(max_age)],
        cwd=ROOT,
        env={**os.environ, "WEBHOOKS_LIVENESS_DIR": str(directory)},
        capture_output=True,
        text=True,
        check=False,
    )


@pytest.mark.parametrize("kind", ["prefork", "threads", "solo", "command", SPAWN])
def test_all_work_is_done_without_messages(stage, kind):
    stage.choice.webhooks["INBOUND_SECRETS"] = {"stripe": "whsec_key"}
    stage.endpoint()
    [event] = stage.emit()
    job = bulk_retry(stage.actor)
    inbound = InboundEvent.objects.using(ALIAS)
    inbound.create(provider="stripe", event_id="1", type="paid", body=b"{}", next_at=job.created_at)
    start(stage, kind)
    stage.until(lambda: stage.seen(event), "the event is delivered")
    stage.until(lambda: has_succeeded(job), "the job has run")
    stage.until(lambda: not inbound.filter(state="pending").exists(), "the inbound event is handled")
    stage.until(has_notified, "alerts were checked")


@pytest.mark.parametrize("pool", ["threads", pytest.param("prefork", marks=pytest.mark.chaos)])
def test_worker_starts_while_the_broker_is_down(stage, pool, tmp_path):
    stage.endpoint()
    [event] = stage.emit()
    choice = replace(stage.choice, broker=f"redis+socket://{tmp_path}/missing.sock")
    worker = Worker(stage.folder, choice, pool=pool)
    stage.keep(worker)
    stage.workers.append(worker.start(wait=False))
    stage.until(lambda: stage.seen(event), "the event is delivered")


def test_each_worker_does_only_the_work_of_its_queue(stage):
    stage.choice.webhooks["BULK_QUEUE_NAME"] = "bulk"
    stage.endpoint()
    [event] = stage.emit()
    first_job = bulk_retry(stage.actor)
    bulk_worker = stage.worker(pool="threads", queue="bulk")
    stage.until(lambda: has_succeeded(first_job), "the job has run")
    bulk_worker.terminate()
    assert bulk_worker.wait(60) == 0
    assert not stage.seen(event)
    assert not has_notified()
    second_job = bulk_retry(stage.actor)
    stage.worker(pool="threads")
    stage.until(lambda: stage.seen(event) and has_notified(), "the event is delivered")
    assert not has_succeeded(second_job)


@pytest.mark.long
def test_pool_has_one_job_thread_and_replaces_it(stage):
    stage.choice.constants["webhooks_app.worker.loop:IDLE_CONNECTION_SECONDS"] = 600.0
    worker = stage.worker(concurrency=4)
    query = (
        "SELECT count(*) FROM pg_stat_activity WHERE datname = current_database() AND pid <> pg_backend_pid()"
    )
    stage.until(has_notified, "alerts were checked")
    stage.until(lambda: stage.value(query) == 4 + 1, "each process has a connection, and one has two")
    for pid in worker.children:
        os.kill(pid, signal.SIGKILL)
    job = bulk_retry(stage.actor)
    stage.until(lambda: has_succeeded(job), "a new process has run the job")


@pytest.mark.parametrize("kind", ["prefork", "threads", "solo", SPAWN])
def test_sigterm_stops_claiming_while_a_task_of_the_project_runs(stage, kind, tmp_path):
    stage.receiver.on("a", Reply(delay=0.5))
    stage.endpoint(policy_overrides={**QUICK, "total_timeout": 10.0})
    directory = tmp_path / "liveness"
    worker = start(stage, kind, concurrency=1, environment={"WEBHOOKS_LIVENESS_DIR": str(directory)})
    marker = tmp_path / "running"
    stage.send(HOLD, str(marker))
    stage.until(marker.exists, "the task runs")
    events = stage.emit(2)
    stage.until(lambda: stage.receiver.count("a") == 2, "requests are open")
    worker.terminate()
    query = (
        "SELECT count(*) FROM pg_stat_activity WHERE datname = current_database() AND pid <> pg_backend_pid()"
    )
    stage.until(lambda: stage.value(query) == 0, "the threads have exited", seconds=30)
    stage.emit(2)
    assert not wait_until(lambda: stage.receiver.count("a") > 2, seconds=1)
    assert worker.running
    stage.until(lambda: probe(directory, 1).returncode == 0, "the draining worker counts as alive")
    worker.kill()
    assert stage.value("SELECT count(*) FROM webhooks_app_attempt WHERE status = 'succeeded'") == len(events)
    assert stage.value("SELECT count(*) FROM webhooks_app_delivery WHERE lease_token IS NOT NULL") == 0


def test_liveness_fails_while_one_process_of_a_pool_is_stuck(stage, tmp_path):
    directory = tmp_path / "liveness"
    stuck = {"at": "webhooks_app.worker.loop:fan_out_batch", "when": "before", "do": "sleep 600"}
    worker = stage.worker(
        concurrency=2, faults=[stuck], environment={"WEBHOOKS_LIVENESS_DIR": str(directory)}
    )
    stage.until(lambda: probe(directory, 3).returncode == 0, "the check passes")
    stage.endpoint()
    events = stage.emit()
    stage.until(lambda: stage.struck(stuck), "a loop is stuck")
    pid = stage.struck(stuck)
    stage.until(lambda: f"process {pid} has been stuck" in probe(directory, 3).stderr, "the check fails")
    stage.settle()
    check(stage.receiver.posts, events, endpoints=1)
    os.kill(pid, signal.SIGKILL)
    stage.until(lambda: probe(directory, 3).returncode == 0, "the killed process's file is ignored")
    worker.kill()
    stage.until(lambda: "No running worker" in probe(directory, 3).stderr, "the check fails without a worker")


@pytest.mark.chaos
def test_liveness_passes_while_the_database_is_down(make_stage, redis_url, own_postgres, tmp_path):
    stage = make_stage(redis_broker(redis_url), postgres=own_postgres.url)
    directory = tmp_path / "liveness"
    worker = stage.worker(pool="solo", environment={"WEBHOOKS_LIVENESS_DIR": str(directory)})
    own_postgres.kill()
    try:
        stage.until(lambda: worker.said("OperationalError"), "the worker has noticed")
        [path] = directory.iterdir()
        failed_at = time.time()
        stage.until(lambda: path.stat().st_mtime > failed_at + 2, "the loop keeps running")
        assert probe(directory, 60).returncode == 0
    finally:
        own_postgres.start()


def start_command(stage, directory, **changes):
    environment = {"WEBHOOKS_LIVENESS_DIR": str(directory)}
    command = RunCommand(stage.folder, replace(stage.choice, **changes), environment=environment)
    stage.keep(command)
    stage.workers.append(command)
    return command.start()


def wait_for_activity(stage, directory, seconds):
    """Wait until the worker reports activity that is at least `seconds` later than now."""
    until = time.time() + seconds
    stage.until(
        lambda: any(path.stat().st_mtime > until for path in directory.glob("*")),
        "the worker counts as active",
    )


@pytest.mark.parametrize("table", ["event", "endpointstate"])
def test_liveness_passes_while_maintenance_locks_a_table(stage, tmp_path, table):
    stage.choice.constants["webhooks_app.db.deadlines:SILENCE_SECONDS"] = 5.0
    stage.endpoint()
    [event] = stage.emit()
    directory = tmp_path / "liveness"
    with psycopg.connect(stage.choice.database) as maintenance:
        maintenance.execute(f"LOCK TABLE webhooks_app_{table}")
        start_command(stage, directory)
        wait_for_activity(stage, directory, 4)
        assert not stage.seen(event)
    stage.until(lambda: stage.seen(event), "the event is delivered")


def test_command_waits_for_a_database_that_is_not_up_yet(make_stage, redis_url, own_postgres, tmp_path):
    stage = make_stage(redis_broker(redis_url), postgres=own_postgres.url)
    stage.endpoint()
    [event] = stage.emit()
    own_postgres.kill()
    try:
        start_command(stage, tmp_path / "liveness")
        wait_for_activity(stage, tmp_path / "liveness", 2)
        once = [sys.executable, "-m", "tests.e2e.manage", "webhooks_run", "--once"]
        result = subprocess.run(
            once, cwd=ROOT, env=stage.choice.environment(), capture_output=True, text=True
        )
    finally:
        own_postgres.start()
    assert result.returncode == 1
    assert "CommandError: The database e2e is unavailable" in result.stderr
    stage.until(lambda: stage.seen(event), "the event is delivered")


def test_liveness_fails_while_the_database_rejects_the_login(stage, tmp_path):
    """A new process would read the credentials again."""
    role = stage.value("SELECT current_database()")
    directory = tmp_path / "liveness"
    with psycopg.connect(stage.choice.database, autocommit=True) as admin:
        admin.execute(f"CREATE ROLE {role} SUPERUSER NOLOGIN")
        url = f"postgresql://{role}@{stage.choice.database.partition('@')[2]}"
        command = start_command(stage, directory, database=url)
        stage.until(lambda: "has been stuck" in probe(directory, 8).stderr, "the check fails")
        admin.execute(f"ALTER ROLE {role} LOGIN")
        stage.until(lambda: probe(directory, 8).returncode == 0, "the check passes")
        command.kill()
        admin.execute(f"DROP ROLE {role}")


def test_liveness_passes_while_an_autoscaling_pool_has_no_process(stage, tmp_path):
    directory = tmp_path / "liveness"
    worker = stage.worker(
        arguments=["--autoscale=3,0"], environment={"WEBHOOKS_LIVENESS_DIR": str(directory)}
    )
    assert worker.children == []
    assert probe(directory, 0.001).returncode == 0
    worker.kill()
    assert "No running worker" in probe(directory, 60).stderr


def test_liveness_fails_while_the_processes_of_an_autoscaling_pool_crash(stage, tmp_path):
    directory = tmp_path / "liveness"
    fault = {"at": "webhooks_app.tasks:_start_threads", "when": "before", "do": "kill", "times": 1_000}
    worker = stage.worker(
        arguments=["--autoscale=1,0"],
        environment={"WEBHOOKS_LIVENESS_DIR": str(directory)},
        faults=[fault],
        wait=False,
    )
    stage.tick()
    stage.until(lambda: stage.struck(fault), "a process has crashed")
    stage.until(lambda: "No running worker" in probe(directory, 60).stderr, "the check fails")
    assert worker.running, worker.text()


def test_liveness_passes_after_an_autoscaling_pool_has_shrunk(stage, tmp_path):
    directory = tmp_path / "liveness"
    environment = {"WEBHOOKS_LIVENESS_DIR": str(directory), "AUTOSCALE_KEEPALIVE": "3"}
    worker = stage.worker(arguments=["--autoscale=1,0"], environment=environment)
    stage.send(publisher.TICK)
    stage.until(lambda: worker.children, "the pool has grown")
    stage.until(lambda: not worker.children, "the pool has shrunk")
    stage.until(lambda: probe(directory, 0.001).returncode == 0, "the check passes")


def test_pool_process_starts_no_thread_before_celery_has_closed_the_inherited_connections(stage):
    """Celery closes each inherited descriptor twice. In between, a thread could get the same number."""
    at = "celery.fixups.django:DjangoWorkerFixup.on_worker_process_init"
    fault = {"at": at, "when": "after", "do": "sleep 2"}
    stage.worker(concurrency=1, faults=[fault], wait=False)
    stage.until(lambda: stage.struck(fault), "Celery has closed the connections")
    assert len(list(Path(f"/proc/{stage.struck(fault)}/task").iterdir())) == 1
    stage.endpoint()
    [event] = stage.emit()
    stage.until(lambda: stage.seen(event), "the event is delivered")
