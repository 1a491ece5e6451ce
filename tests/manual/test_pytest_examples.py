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
        endpoints.create("http://localhost:{port}/acme", ["order.paid"])
        with self.captureOnCommitCallbacks(execute=True):
            self.client.post("/orders/7/pay")
"""


def run_pytest(directory, files):
    (directory / "shop").mkdir()
    for name, source in files.items():
        (directory / name).write_text(source)
    return subprocess.run(
        [sys.executable, "-m", "pytest", "-q", "--no-migrations"],
        cwd=directory,
        env={"PATH": os.environ["PATH"], "PYTHONPATH": str(DOCS.parent)},
        capture_output=True,
        text=True,
        check=False,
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
    assert "2 passed, 1 error" in result.stdout, result.stdout + result.stderr
    assert re.search(r"ERROR shop/test_task\.py::test_without_transaction", result.stdout)
    assert "Only the transaction of the test was open" in result.stdout


@pytest.mark.slow
@pytest.mark.once
def test_local_receiver_gets_an_event_in_a_test_case(tmp_path):
    addition = find_example("howto/test-your-code.md", "DEV_RECEIVERS").source
    with Receiver() as receiver:
        files = {
            **PROJECT,
            "shop/settings.py": PROJECT["shop/settings.py"] + addition,
            "shop/test_task.py": DELIVERY_TEST.format(port=receiver.port),
        }
        result = run_pytest(tmp_path, files)
        assert "1 passed" in result.stdout, result.stdout + result.stderr
        assert [json.loads(request.body)["type"] for request in receiver.at("acme")] == ["order.paid"]
