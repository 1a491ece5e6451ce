"""The demo passes its checks, and cleans up however it exits."""

import fcntl
import os
import re
import signal
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

import pytest
import requests

from project.demo import environment as demo_environment
from tests.support.sources import ROOT
from tests.support.timeouts import TIMEOUT_SECONDS
from tests.support.waiting import wait_for

pytestmark = pytest.mark.e2e
CHECK_COUNT = 8


def folders() -> set[Path]:
    """Return the folders of runs."""
    return set((ROOT / "data").glob("demo-*"))


def processes_of(folder: Path) -> list[str]:
    """Return the command lines of processes that still use a run's directory."""
    found = []
    for path in Path("/proc").glob("[0-9]*"):
        try:
            environment, command = (path / "environ").read_bytes(), (path / "cmdline").read_bytes()
        except OSError:
            continue
        if str(folder).encode() in environment + command:
            found.append(command.replace(b"\0", b" ").decode())
    return found


def wait_until_gone(folder: Path, seconds: float) -> None:
    """Fail unless a run's folder and processes go away."""
    wait_for(lambda: not folder.exists() and not processes_of(folder), seconds, every=0.1)


@pytest.fixture(autouse=True)
def exclusive_lock() -> Iterator[None]:
    """Serialize these tests across processes, because they inspect the directories of all runs."""
    with (Path(tempfile.gettempdir()) / f"webhooks-demo-tests-{os.getuid()}.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        yield


@pytest.fixture
def before(exclusive_lock: None) -> set[Path]:
    """The folders that exist before the demo starts."""
    return folders()


@pytest.fixture
def demo(before: set[Path]) -> Iterator[subprocess.Popen[str]]:
    """The demo, running in interactive mode."""
    environment = {name: value for name, value in os.environ.items() if name != "DJANGO_SETTINGS_MODULE"}
    command = [sys.executable, "-u", "manage.py", "webhooks_demo"]
    with subprocess.Popen(
        command, cwd=ROOT, env=environment, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True
    ) as process:
        yield process
        process.kill()


def folder_of_running(demo: subprocess.Popen[str], before: set[Path]) -> Path:
    """Wait until the demo's processes are running, and return its directory."""
    assert demo.stdout is not None
    for line in demo.stdout:
        if line.startswith("Registering endpoints"):
            break
    [folder] = folders() - before
    assert len(processes_of(folder)) >= 4
    return folder


def test_demo_passes_all_checks() -> None:
    before = folders()
    environment = {name: value for name, value in os.environ.items() if name != "DJANGO_SETTINGS_MODULE"}
    started = time.monotonic()
    done = subprocess.run(
        [sys.executable, "manage.py", "webhooks_demo", "--once"],
        cwd=ROOT,
        env=environment,
        capture_output=True,
        text=True,
        timeout=100,
        check=False,
    )
    assert done.returncode == 0, done.stdout + done.stderr
    assert time.monotonic() - started < 80
    assert done.stdout.count("✓") == CHECK_COUNT
    assert " 34 delivered · 0 retrying · 0 failed" in done.stdout
    assert done.stdout.count("is healthy again") == 2
    assert "attempt 1 HTTP 503, attempt 2 HTTP 503, attempt 3 HTTP 200" in done.stdout
    assert len(done.stdout.splitlines()) <= 40
    assert "whsec_" not in done.stdout
    assert folders() == before


def test_links_work_in_the_order_printed(demo: subprocess.Popen[str], before: set[Path]) -> None:
    folder = folder_of_running(demo, before)
    line = next(line for line in demo.stdout if "Admin:" in line)
    admin_url, username, password = re.search(r"(http\S+) \(username (.+), password (.+)\)", line).groups()
    portal_url = next(demo.stdout).split()[-1]
    with requests.Session() as browser:
        browser.trust_env = False
        login_url = browser.get(admin_url).url
        token = browser.cookies["csrftoken"]
        browser.post(login_url, {"username": username, "password": password, "csrfmiddlewaretoken": token})
        assert "Add endpoint" in browser.get(portal_url).text
        assert browser.get(admin_url).url == admin_url
    demo.terminate()
    wait_until_gone(folder, TIMEOUT_SECONDS)


@pytest.mark.parametrize("number", [signal.SIGINT, pytest.param(signal.SIGTERM, marks=pytest.mark.chaos)])
def test_signal_stops_all_processes(
    demo: subprocess.Popen[str], before: set[Path], number: signal.Signals
) -> None:
    folder = folder_of_running(demo, before)
    demo.send_signal(number)
    assert demo.stdout is not None
    assert "Stopped all demo processes" in demo.stdout.read()
    assert demo.wait(TIMEOUT_SECONDS) == 0
    wait_until_gone(folder, TIMEOUT_SECONDS)


@pytest.mark.chaos
def test_even_a_killed_demo_leaves_nothing_behind(demo: subprocess.Popen[str], before: set[Path]) -> None:
    folder = folder_of_running(demo, before)
    demo.kill()
    wait_until_gone(folder, 10)


def test_demo_sends_nothing_to_a_server_that_has_taken_its_port() -> None:
    run = demo_environment.prepare(["a.localhost"], once=True)
    requested = []

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self):
            requested.append(self.path)
            self.send_response(200)
            self.end_headers()

    with HTTPServer(("127.0.0.1", run.web_port), Handler) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        result = subprocess.run(
            demo_environment.build_command(run, once=True),
            env=demo_environment.build_environment(run),
            cwd=ROOT,
            capture_output=True,
            text=True,
            timeout=TIMEOUT_SECONDS,
        )
        server.shutdown()
    assert (result.returncode, requested) == (1, [])
    assert "port is already in use" in result.stdout
