"""The examples of the page on testing work in a project whose conftest.py is inside a package."""

import json
import os
import re
import subprocess
import sys

import pytest

from tests.support.manual import DOCS, find_example, read_examples
from tests.support.net.receiver import Receiver

PROJECT = {
    "pytest.ini": "[pytest]\nDJANGO_SETTINGS_MODULE = shop.settings\nfilterwarnings = error\n",
    "shop/__init__.py": "",
    "shop/settings.py": """
SECRET_KEY = "test"
DEBUG = True
INSTALLED_APPS = ["django.contrib.auth", "django.contrib.contenttypes", "webhooks_app"]
DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3", "ATOMIC_REQUESTS": True}}
ROOT_URLCONF = "shop.urls"
WEBHOOKS = {"QUEUE": "notify"}
""",
    "shop/urls.py": """
from django.http import HttpResponse
from django.urls import path
from webhooks_app import emit

def pay(request):
    emit("order.paid", {})
    return HttpResponse()

urlpatterns = [path("orders/7/pay", pay)]
""",
    "shop/test_task.py": """
from shop.urls import pay

def test_without_transaction(webhook_events):
    pay(None)
""",
}
DELIVERY_TEST = """
from django.test import TestCase
from webhooks_app import endpoints

class DeliveryTests(TestCase):
    def test_payment(self):
        endpoints.create("http://localhost:{port}/acme", ["order.paid"], platform=True)
        with self.captureOnCommitCallbacks(execute=True):
            self.client.post("/orders/7/pay")
"""

FILE_DATABASE = """
DATABASES["default"] |= {"TEST": {"NAME": "test.sqlite3"}, "OPTIONS": {"transaction_mode": "IMMEDIATE"}}
"""
KEEP_ORDER = """
import pytest

@pytest.hookimpl(wrapper=True)
def pytest_collection_modifyitems(items):
    original = list(items)
    yield
    items[:] = original
"""
OVERRIDING_TESTS = """
import threading
import time

from django.conf import settings
from django.core.management import call_command
from django.test import TestCase, override_settings
from webhooks_app import endpoints

LOCAL = {{"DEV_RECEIVERS": True, "QUEUE": "inline"}}

def pay(client, name):
    endpoints.create("http://localhost:{port}/" + name, ["order.paid"], platform=True)
    with TestCase.captureOnCommitCallbacks(execute=True):
        client.post("/orders/7/pay")

{example}
    def test_class(self):
        pay(self.client, "class")

def test_fixture(db, client, settings):
    settings.WEBHOOKS = settings.WEBHOOKS | LOCAL
    pay(client, "fixture")

def test_project_settings(db, client):
    with override_settings(WEBHOOKS=settings.WEBHOOKS | LOCAL):
        endpoints.create("http://localhost:{port}/polled", ["order.paid"], platform=True)
    with TestCase.captureOnCommitCallbacks(execute=True):
        client.post("/orders/7/pay")

def test_blocked_receiver(db, client):
    with override_settings(WEBHOOKS=settings.WEBHOOKS | LOCAL):
        endpoint, _ = endpoints.create("http://localhost:{port}/blocked", ["order.paid"], platform=True)
    with override_settings(WEBHOOKS=settings.WEBHOOKS | {{"QUEUE": "inline"}}):
        with TestCase.captureOnCommitCallbacks(execute=True):
            client.post("/orders/7/pay")
    assert endpoint.deliveries.get().attempts == 1

def test_worker(transactional_db):
    call_command("webhooks_run", "--once")

def test_threads():
    time.sleep(0.3)
    assert [thread.name for thread in threading.enumerate()].count("webhooks-publisher") <= 1
"""


def run_pytest(directory, files, *arguments):
    (directory / "shop").mkdir()
    for name, source in files.items():
        (directory / name).write_text(source)
    return subprocess.run(
        [sys.executable, "-m", "pytest", "-q", "--no-migrations", *arguments],
        cwd=directory,
        env={"PATH": os.environ["PATH"], "PYTHONPATH": str(DOCS.parent)},
        capture_output=True,
        text=True,
        check=False,
        timeout=120,
    )


@pytest.mark.slow
@pytest.mark.once
def test_only_the_test_without_a_transaction_fails(tmp_path):
    files = dict(PROJECT)
    for example in read_examples("howto/test-your-code.md"):
        if example.path:
            name = f"shop/{example.path}"
            files[name] = files.get(name, "") + example.source
    result = run_pytest(tmp_path, files)
    assert "3 passed, 1 error" in result.stdout, result.stdout + result.stderr
    assert re.search(r"ERROR shop/test_task\.py::test_without_transaction", result.stdout)
    assert "Only the transaction of the test was open" in result.stdout


@pytest.mark.slow
@pytest.mark.once
def test_local_receiver_gets_an_event_in_a_test_case(tmp_path):
    addition = find_example("howto/test-your-code.md", "WEBHOOKS |=").source
    with Receiver() as receiver:
        files = {
            **PROJECT,
            "shop/settings.py": PROJECT["shop/settings.py"] + addition,
            "shop/test_task.py": DELIVERY_TEST.format(port=receiver.port),
        }
        result = run_pytest(tmp_path, files)
        assert "1 passed" in result.stdout, result.stdout + result.stderr
        assert [json.loads(request.body)["type"] for request in receiver.at("acme")] == ["order.paid"]


@pytest.mark.slow
@pytest.mark.once
@pytest.mark.parametrize("direction", [1, -1])
def test_overridden_settings_apply_in_any_order(tmp_path, direction):
    example = find_example("howto/test-your-code.md", "@override_settings").source
    names = ["test_project_settings", "DeliveryTests", "test_blocked_receiver", "test_project_settings"]
    names += ["test_fixture", "test_worker", "DeliveryTests"]
    tests = [f"shop/test_task.py::{name}" for name in (*names[::direction], "test_threads")]
    with Receiver() as receiver:
        files = {
            **PROJECT,
            "shop/settings.py": PROJECT["shop/settings.py"] + FILE_DATABASE + 'WEBHOOKS = {"QUEUE": "poll"}',
            "shop/test_task.py": OVERRIDING_TESTS.format(port=receiver.port, example=example.rstrip(". \n")),
            # pytest-django would move the tests that commit to the end.
            "conftest.py": KEEP_ORDER,
        }
        result = run_pytest(tmp_path, files, "-p", "no:randomly", "--keep-duplicates", *tests)
        assert "8 passed" in result.stdout, result.stdout + result.stderr
        counts = {name: len(receiver.at(name)) for name in ("class", "fixture", "polled", "blocked")}
    assert counts == {"class": 2, "fixture": 1, "polled": 0, "blocked": 0}
