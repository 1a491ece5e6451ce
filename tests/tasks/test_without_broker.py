"""A new project delivers without a broker, with the inline queue or with eager Celery tasks."""

import os
import select
import socket
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.net.receiver import Receiver, Reply
from tests.support.sources import ROOT
from tests.support.waiting import wait_for

SETTINGS = """
import os
DEBUG = True
SECRET_KEY = "for this test only"
INSTALLED_APPS = ["django.contrib.auth", "django.contrib.contenttypes", "webhooks_app"]
DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "db.sqlite3"}}
DATABASES["default"]["OPTIONS"] = {"transaction_mode": "IMMEDIATE"}
WEBHOOKS = {"QUEUE": os.environ["QUEUE"], "DEV_RECEIVERS": True}
"""
EMIT = """
from django.db import transaction
from webhooks_app import create_endpoint, emit
create_endpoint("http://localhost:{port}/", ["order.*"], tenant="t{port}", policy="quick")
with transaction.atomic():
    emit("order.paid", dict(id=1), tenant="t{port}")
"""


@pytest.fixture
def receiver() -> Iterator[Receiver]:
    with Receiver() as server:
        yield server


@pytest.fixture(scope="module")
def project(tmp_path_factory: pytest.TempPathFactory) -> Path:
    path = tmp_path_factory.mktemp("project")
    (path / "shop_settings.py").write_text(SETTINGS)
    run(path, "-m", "django", "migrate")
    return path


def start(project: Path, *args: str, queue: str = "inline") -> subprocess.Popen[str]:
    env = {**os.environ, "PYTHONPATH": str(ROOT), "DJANGO_SETTINGS_MODULE": "shop_settings", "QUEUE": queue}
    return subprocess.Popen(
        [sys.executable, *args],
        cwd=project,
        env=env,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
    )


def run(project: Path, *args: str, queue: str = "inline") -> str:
    process = start(project, *args, queue=queue)
    output = process.communicate()[0]
    assert (process.returncode, "Traceback" in output) == (0, False), output
    return output


@pytest.mark.slow
def test_inline_script_delivers_on_commit(project: Path, receiver: Receiver):
    # os._exit() skips exit handlers and background threads.
    run(project, "-c", f"import django, os; django.setup(){EMIT.format(port=receiver.port)}os._exit(0)")
    assert len(receiver.accepted) == 1


@pytest.mark.slow
def test_run_command_retries_alongside_inline_shell(project: Path, receiver: Receiver):
    receiver.on("", lambda post: Reply(500 if len(receiver.posts) == 1 else 204))
    worker = start(project, "-m", "django", "webhooks_run")
    try:
        assert any("Delivering webhooks" in line for line in worker.stdout)
        run(project, "-m", "django", "shell", "-c", EMIT.format(port=receiver.port))
        wait_for(lambda: receiver.accepted)
        assert len(receiver.posts) == 2
    finally:
        worker.terminate()
        output = worker.communicate()[0]
    assert (worker.returncode, "Traceback" in output) == (0, False), output


@pytest.mark.slow
@pytest.mark.parametrize(
    "enable",
    ["override_settings(CELERY_TASK_ALWAYS_EAGER=True).enable()", "app.conf.task_always_eager = True"],
)
def test_eager_celery_delivers_without_broker_or_worker_thread(
    project: Path, receiver: Receiver, enable: str
):
    with socket.create_server(("127.0.0.1", 0)) as broker:
        script = f"""
import celery, django, sys, threading
from django.test import override_settings
app = celery.Celery(broker="redis://127.0.0.1:{broker.getsockname()[1]}")
app.config_from_object("django.conf:settings", namespace="CELERY")
django.setup()
from webhooks_app import tasks
assert "webhooks_app.worker.loop" not in sys.modules
{enable}
{EMIT.format(port=receiver.port)}
from webhooks_app.models import Delivery
assert Delivery.objects.get(endpoint__tenant_id="t{receiver.port}").state == "delivered"
tasks.tick.delay().get()
tasks.run_jobs.delay().get()
print(threading.enumerate())
"""
        output = run(project, "-c", script, queue="celery")
        assert select.select([broker], [], [], 0)[0] == []
    assert len(receiver.accepted) == 1
    assert [name for name in ("worker", "jobs", "publisher") if f"webhooks-{name}" in output] == []


@pytest.mark.slow
@pytest.mark.parametrize("queue", ["inline", "notify", "poll"])
def test_project_without_celery_does_not_import_it(project: Path, receiver: Receiver, queue: str):
    script = f"""
import django, os, signal, sys, threading, time
django.setup()
from django.core.management import call_command
from webhooks_app import beat_schedule
from webhooks_app.models import Delivery
from webhooks_app.ops.doctor import wake_ups
call_command("check")
{EMIT.format(port=receiver.port)}
def stop_when_delivered():
    while not Delivery.objects.filter(endpoint__tenant_id="t{receiver.port}", state="delivered").exists():
        time.sleep(0.1)
    while signal.getsignal(signal.SIGTERM) == signal.SIG_DFL:
        time.sleep(0.1)
    os.kill(os.getpid(), signal.SIGTERM)
threading.Thread(target=stop_when_delivered, daemon=True).start()
call_command("webhooks_run")
call_command("webhooks_run", once=True)
print(*(finding.message for finding in wake_ups.check_wake_ups()))
assert not {{"billiard", "celery", "kombu"}} & sys.modules.keys()
"""
    output = run(project, "-c", script, queue=queue)
    assert len(receiver.accepted) == 1
    assert ("SQLite has no notifications, so webhooks_run polls" in output) == (queue == "notify")


@pytest.mark.slow
def test_celery_app_has_the_tasks_whatever_the_queue(project: Path):
    script = "import celery, django; app = celery.Celery(); django.setup(); print(*app.tasks)"
    assert "webhooks_app.fan_out" in run(project, "-c", script, queue="poll")


@pytest.mark.slow
def test_celery_app_that_is_created_later_has_the_tasks(project: Path):
    script = """
import django
from django.conf import settings
settings.CELERY_TIMEZONE = "UTC"
django.setup()
import celery
print(*celery.Celery().tasks)
"""
    assert "webhooks_app.fan_out" in run(project, "-c", script, queue="poll")


@pytest.mark.slow
def test_settings_can_change_after_setup(project: Path):
    script = """
import django
django.setup()
from django.conf import settings
from webhooks_app import conf
settings.WEBHOOKS["QUEUE"] = "inline"
print(f"QUEUE={conf.current().QUEUE}")
"""
    assert "QUEUE=inline" in run(project, "-c", script, queue="poll")
