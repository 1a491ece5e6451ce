"""Follow the manual's steps for changing and retiring an event type, with workers of each project version."""

import json
import shlex
import subprocess
import sys

import pytest

from tests.e2e.processes import ROOT
from tests.support.manual import find_example
from tests.support.timeouts import TIMEOUT_SECONDS
from webhooks_app import endpoints

from .run_command import RunCommand

PAGE = "howto/event-types.md"
SETTINGS = "from tests.e2e.settings import *\nINSTALLED_APPS.append('shop')\n"
EMIT = """from django.db import transaction
from webhooks_app import emit
with transaction.atomic(using="e2e"):
    emit("order.paid", {data}, tenant="t")"""
EMAIL = "buyer@example.com"
V1 = {"order_id": 7, "total": "12.50"}
V2 = {"order_id": 7, "amount": "12.50"}


class Release:
    """A version of the project's code, which runs in processes of its own."""

    def __init__(self, stage, name, *examples):
        self.stage = stage
        self.folder = stage.folder / name
        self.environment = {"PYTHONPATH": str(self.folder), "DJANGO_SETTINGS_MODULE": "settings"}
        for text in examples:
            find_example(PAGE, text).write(self.folder)
        settings = self.folder / "settings.py"
        settings.write_text(SETTINGS + (settings.read_text() if settings.exists() else ""))

    def manage(self, *arguments, status=0):
        result = subprocess.run(
            [sys.executable, "-m", "tests.e2e.manage", *arguments],
            cwd=ROOT,
            env=self.stage.choice.environment() | self.environment,
            capture_output=True,
            text=True,
            timeout=TIMEOUT_SECONDS,
            check=False,
        )
        output = result.stdout + result.stderr
        assert status in (None, result.returncode), output
        return output

    def schemas(self, verb, **options):
        return self.manage("webhooks_schemas", verb, str(self.stage.folder / "lock.json"), **options)

    def emit(self, data):
        return self.manage("shell", "-c", EMIT.format(data=data))

    def start_worker(self):
        worker = RunCommand(self.stage.folder, self.stage.choice, environment=self.environment)
        self.stage.keep(worker)
        self.stage.workers.append(worker)
        return worker.start()


@pytest.fixture
def old(stage):
    stage.choice.webhooks["QUEUE"] = "poll"
    release = Release(stage, "old", "The customer has paid.")
    release.schemas("lock")
    return release


def read_data(stage, name):
    return [json.loads(post.body)["data"] for post in stage.receiver.at(name)]


def stop(worker):
    worker.terminate()
    assert worker.wait(TIMEOUT_SECONDS) == 0


@pytest.mark.parametrize("is_worker_first", [True, False])
def test_change_a_payload(stage, old, is_worker_first):
    stage.endpoint("existing")
    paused = endpoints.pause(stage.endpoint("paused"))
    old_worker = old.start_worker()

    new = Release(stage, "new", "OrderPaidV2", "def convert", "PAYLOAD_CONVERTER")
    command = shlex.split(find_example(PAGE, "webhooks_pin").source)[2:]
    assert shlex.join(command[:-1]) in new.schemas("check")
    new.schemas("lock")
    old.manage(*command)
    stage.endpoint("later")
    if is_worker_first:
        stop(old_worker)
        new.start_worker()
    old.emit({**V1, "email": EMAIL})
    stage.until(lambda: stage.open() == 1, "only the paused endpoint's delivery is pending")
    assert "version 1 of order.paid, but not yet version 2: 1," in new.manage("webhooks_doctor", status=None)
    new.emit({**V2, "contact": EMAIL})
    if not is_worker_first:
        attempts = "SELECT count(*) FROM webhooks_app_attempt"
        stage.until(lambda: stage.value(attempts) >= 4, "the old worker has tried the new event")
        stop(old_worker)
        assert read_data(stage, "existing") == [V1]
        new.start_worker()
    endpoints.resume(paused)
    stage.settle()

    assert read_data(stage, "existing") == read_data(stage, "paused") == [V1, V1]
    assert read_data(stage, "later") == [V1, V2]
    assert "not yet version 2" not in new.manage("webhooks_doctor", status=None)


def test_retire_a_type(stage, old):
    endpoint = endpoints.pause(stage.endpoint(events=["order.paid"]))
    old_worker = old.start_worker()
    old.emit({**V1, "email": EMAIL})

    new = Release(stage, "new", "The customer has paid.")
    apps = new.folder / "shop/apps.py"
    source = apps.read_text()
    apps.write_text(source.replace('"order.paid"', '"order.settled"'))
    assert "retired=True" in new.schemas("check", status=1)
    apps.write_text(source.replace('"order.paid",', '"order.paid", retired=True,'))
    new.schemas("check")
    new.schemas("lock")
    stop(old_worker)
    new.start_worker()
    assert "retired type order.paid" in new.emit({**V1, "email": EMAIL})
    endpoints.resume(endpoint)
    stage.settle()

    assert read_data(stage, "a") == [V1, V1]
