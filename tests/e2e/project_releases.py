"""Versions of a project's code that are built from the manual's page on event types."""

import subprocess
import sys

from tests.e2e.processes import ROOT
from tests.support.manual import find_example
from tests.support.timeouts import TIMEOUT_SECONDS

from .run_command import RunCommand

PAGE = "howto/event-types.md"
SETTINGS = "from tests.e2e.settings import *\nINSTALLED_APPS.append('shop')\n"
EMIT = """from django.db import transaction
from webhooks_app import emit
with transaction.atomic(using="e2e"):
    emit("order.paid", {data}, tenant="t")"""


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


def stop(worker):
    worker.terminate()
    assert worker.wait(TIMEOUT_SECONDS) == 0
