"""The handlers of the workers in `test_inbound.py`. Each notes the events that it completes in a file."""

import os
import signal
import threading
import time
from pathlib import Path

from webhooks_app.inbound import webhook_handler

# The test sets this, which also makes a worker import the module.
FOLDER = ""


def complete(webhook):
    with Path(FOLDER, "completed").open("a") as record:
        record.write(f"{webhook.data['number']}\n")


def is_repaired():
    return Path(FOLDER, "repaired").exists()


def work(webhook):
    time.sleep(0.2)  # A crash or a kill finds this handler running.
    complete(webhook)


def fail(webhook):
    if not is_repaired():
        raise KeyError
    complete(webhook)


def hang(webhook):
    if not is_repaired():
        threading.Event().wait()
    complete(webhook)


def crash(webhook):
    if not is_repaired():
        time.sleep(0.1)
        os.kill(os.getpid(), signal.SIGKILL)
    complete(webhook)


def register(new_types):
    handlers = {"healthy": work, "failing": fail, "hanging": hang, "crashing": crash}
    for event_type, handler in (handlers | dict.fromkeys(new_types.split(), complete)).items():
        webhook_handler("github", event_type)(handler)


if "NEW_HANDLERS" in os.environ:
    register(os.environ["NEW_HANDLERS"])
