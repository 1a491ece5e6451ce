"""The app uses nothing that Windows or macOS lacks, unless it has checked for it."""

import os
import re
import subprocess
import sys

from tests.support import laptops
from tests.support.sources import ROOT

APP = ROOT / "webhooks_app"
SOURCES = {str(path.relative_to(APP)): path.read_text("utf-8") for path in APP.rglob("*.py")}
# The names that are used only after a check for them.
GUARDED_NAMES = {
    "db/batching.py": {"poll", "POLLIN", "POLLOUT"},
    "liveness.py": {"lockf", "F_LOCK", "F_TEST", "fchmod"},
    "net/curl.py": {"epoll", "EPOLLIN", "EPOLLOUT", "clock_gettime", "pthread_getcpuclockid"},
    "net/silence.py": {"TCP_INFO"},
    "pipeline/publisher.py": {"register_at_fork"},
    "runtime/process.py": {"register_at_fork"},
    "worker/process.py": {"getrlimit", "setrlimit", "RLIMIT_NOFILE", "RLIM_INFINITY"},
}
# On Windows, a socket is not a file descriptor, and an open temporary file cannot be opened again.
UNIX_ONLY_USES = re.compile(r"os\.dup\(|NamedTemporaryFile|%-[dHIjmMS]\b")
LINUX_ONLY_FILES = {"net/curl.py", "net/silence.py", "net/watchdog.py"}


def list_used_names(source):
    for module in re.findall(r"^\s*import (\w+)$", source, re.MULTILINE):
        yield from ((module, name) for name in re.findall(rf"\b{module}\.(\w+)", source))
    for module, names in re.findall(r"from (\w+) import (\([^)]+|.+)", source):
        yield from ((module, name) for name in re.findall(r"\w+", names))


def test_missing_names_are_guarded():
    used = {
        (path, name)
        for path, source in SOURCES.items()
        for module, name in list_used_names(source)
        for platform in laptops.PLATFORMS
        if name in laptops.find_missing_names(platform).get(module, ())
    }
    assert ("net/curl.py", "epoll") in used
    assert [(path, name) for path, name in used if name not in GUARDED_NAMES.get(path, ())] == []


def test_only_the_libcurl_transport_relies_on_unix_behavior():
    assert {path for path, source in SOURCES.items() if UNIX_ONLY_USES.search(source)} <= LINUX_ONLY_FILES


def test_liveness_check_says_that_it_does_not_work_on_windows(tmp_path):
    environment = {**os.environ, **laptops.build_environment("win32"), "WEBHOOKS_LIVENESS_DIR": str(tmp_path)}
    command = [sys.executable, "-m", "webhooks_app.liveness"]
    result = subprocess.run(command, cwd=ROOT, env=environment, capture_output=True, text=True, check=False)
    assert result.returncode == 1
    assert result.stderr.startswith("The liveness check does not work on Windows.")
