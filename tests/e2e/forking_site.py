"""A project that emits while it loads. It is a WSGI application, and a script that forks a child."""

import multiprocessing
import sys
import threading
import time
from pathlib import Path

import django
from django.db import connections, transaction

import webhooks_app
from tests.e2e import app, host_tasks  # noqa: F401
from tests.e2e.settings import ALIAS
from tests.support.timeouts import TIMEOUT_SECONDS
from webhooks_app.pipeline.publisher import publisher

is_importing = threading.Event()


def prolong_import(event, arguments):
    """Keep the publisher thread in the middle of an import, so that the fork falls into it."""
    is_publisher = event == "import" and threading.current_thread().name == "webhooks-publisher"
    if is_publisher and arguments[0] == "redis.client" and not is_importing.is_set():
        is_importing.set()
        time.sleep(1)


def emit():
    with transaction.atomic(using=ALIAS):
        webhooks_app.emit("order.paid", {}, tenant="t")
    connections.close_all()


def use_broker():
    host_tasks.hold.delay("unused")
    emit()
    assert publisher().flush(TIMEOUT_SECONDS)


def application(environ, start_response):
    use_broker()
    start_response("200 OK", [])
    return [b"published"]


def await_file(path):
    while not path.exists():
        time.sleep(0.02)


def run_child(folder):
    print("child started")
    await_file(folder / "publish")
    use_broker()
    print("child published")


sys.addaudithook(prolong_import)
django.setup()
emit()
thread_names = [thread.name for thread in threading.enumerate()]
print("threads:", thread_names)
if "webhooks-publisher" in thread_names:
    assert is_importing.wait(TIMEOUT_SECONDS)

if __name__ == "__main__":
    folder = Path(sys.argv[1])
    if "--connected" in sys.argv:
        assert publisher().flush(TIMEOUT_SECONDS)
        print("connected")
        await_file(folder / "fork")
        emit()
    multiprocessing.get_context("fork").Process(target=run_child, args=[folder]).start()
