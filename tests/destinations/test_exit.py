"""Idle broker connections are closed before the interpreter removes the modules that they need."""

import subprocess
import sys

import pytest

SCRIPT = """
import sys
import django

django.setup()
from webhooks_app.destinations import Connections

class Connection:
    def close(self):
        print("too late" if sys.is_finalizing() else "closed")

class Place:
    name = target = login = certificates = "a"

pool = Connections()
pool.give_back(Place, Connection())
"""


@pytest.mark.slow
def test_connections_are_closed_before_finalization(monkeypatch):
    monkeypatch.setenv("DJANGO_SETTINGS_MODULE", "tests.settings")
    process = subprocess.run([sys.executable, "-c", SCRIPT], capture_output=True, text=True, check=True)
    assert (process.stdout, process.stderr) == ("closed\n", "")
