"""Run steps and print their results: `python -m tests.compat.scenario '[["step", {settings}], ...]'`."""

import json
import multiprocessing
import os
import sys
from importlib import import_module

import django
from django.core.management import call_command
from django.test import Client

from tests.support.net.receiver import Receiver

from .project import Project, normalize
from .registry import STEPS


def run_step(name, fixed_settings, results):
    with Receiver(status=204, keep_alive=False) as receiver:
        results.send(normalize(STEPS[name](Project(receiver, fixed_settings))))


def run_isolated(name, fixed_settings):
    """Run a step in a child process, which has its own copy of the in-memory database and the registries."""
    context = multiprocessing.get_context("fork")
    reader, writer = context.Pipe(duplex=False)
    child = context.Process(target=run_step, args=(name, fixed_settings, writer))
    child.start()
    writer.close()
    try:
        return reader.recv()
    except EOFError:
        sys.exit(f"The step {name} failed.")
    finally:
        child.join()


def preload():
    """Import most of the app, so that each child process does not have to."""
    Client().get("/webhooks/v1/webhooks")
    for name in ("webhooks_app.events", "cryptography.hazmat.primitives.ciphers.aead"):
        import_module(name)


if __name__ == "__main__":
    os.environ["CELERY_BROKER_URL"] = "memory://"
    django.setup()
    call_command("migrate", verbosity=0)
    preload()
    print(json.dumps([run_isolated(*run) for run in json.loads(sys.argv[1])]))
