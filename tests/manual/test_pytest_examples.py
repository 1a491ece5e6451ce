"""The pytest examples of the page on testing work in a project whose conftest.py is inside a package."""

import os
import re
import subprocess
import sys

import pytest

from tests.support.manual import DOCS, read_examples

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


@pytest.mark.slow
@pytest.mark.once
def test_only_the_test_without_a_transaction_fails(tmp_path):
    files = dict(PROJECT)
    for example in read_examples("howto/test-your-code.md"):
        if example.path:
            name = f"shop/{example.path}"
            files[name] = files.get(name, "") + example.source
    (tmp_path / "shop").mkdir()
    for name, source in files.items():
        (tmp_path / name).write_text(source)
    result = subprocess.run(
        [sys.executable, "-m", "pytest", "-q", "--no-migrations"],
        cwd=tmp_path,
        env={"PATH": os.environ["PATH"], "PYTHONPATH": str(DOCS.parent)},
        capture_output=True,
        text=True,
        check=False,
    )
    assert "2 passed, 1 error" in result.stdout, result.stdout + result.stderr
    assert re.search(r"ERROR shop/test_task\.py::test_without_transaction", result.stdout)
    assert "Only the transaction of the test was open" in result.stdout
