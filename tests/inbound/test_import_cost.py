"""The modules that a project imports to receive webhooks load their dependencies on first use."""

import subprocess
import sys

from tests.support.sources import ROOT

PROGRAM = """
import sys
from django.conf import settings

settings.configure()
import webhooks_app.inbound, webhooks_app.inbound, webhooks_app.inbound.urls

print("webhooks_app.inbound.providers" in sys.modules)
import webhooks_app.inbound.accounts  # The system checks use it.

print([name for name in ("cryptography", "requests", "urllib3", "pycurl") if name in sys.modules])
"""


def test_imports_load_no_provider_cryptography_or_http_client() -> None:
    done = subprocess.run([sys.executable, "-c", PROGRAM], cwd=ROOT, capture_output=True, text=True)
    assert (done.stdout, done.stderr) == ("False\n[]\n", "")
