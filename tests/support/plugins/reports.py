"""Add delivery attempts to the report of a failed test, and record each test's result for `scripts.test`."""

import os
from collections import Counter
from contextlib import suppress
from pathlib import Path

import pytest
from django.apps import apps
from django.db import connections

from scripts.results import RESULTS_VARIABLE, Result

MAX_ATTEMPTS_SHOWN = 20
_ATTEMPT_FIELDS = ("endpoint_id", "event_id", "number", "status", "error", "detail", "http_status")


def pytest_configure(config):
    """Record the results in this process only, because workers and nested runs would repeat them."""
    if path := os.environ.pop(RESULTS_VARIABLE, None):
        config.pluginmanager.register(ResultRecorder(Path(path)))


class ResultRecorder:
    """Appends a line to a file as each test finishes, so that an interrupted run leaves its results too."""

    def __init__(self, path):
        self._path = path
        self._seconds = Counter()
        self._problems = {}

    def pytest_runtest_logreport(self, report):
        self._seconds[report.nodeid] += report.duration
        if report.failed or (report.skipped and report.nodeid not in self._problems):
            self._problems[report.nodeid] = report
        # The worker of a test can crash in any phase.
        if report.when not in {"setup", "call"}:
            self._write(self._problems.pop(report.nodeid, report), self._seconds.pop(report.nodeid))

    def pytest_collectreport(self, report):
        if not report.passed:
            self._write(report, 0.0)

    def _write(self, report, seconds):
        is_skip = report.skipped and isinstance(report.longrepr, tuple)
        reason = report.longrepr[2].removeprefix("Skipped: ") if is_skip else ""
        with self._path.open("a") as file:
            file.write(Result(seconds, report.outcome, report.nodeid, reason).format())


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item, call):
    """Read the attempts of a failed test before its fixtures remove them."""
    report = yield
    if report.failed and call.when == "call" and (lines := describe_attempts()):
        report.sections.append(("Latest delivery attempts", "\n".join(lines)))
    return report


def describe_attempts():
    """Return a line for each of the latest attempts in the databases that this thread is connected to."""
    lines = []
    for connection in connections.all(initialized_only=True):
        if connection.connection is None:
            continue
        attempts = apps.get_model("webhooks_app.Attempt").objects.using(connection.alias)
        # The test may have no access to this database, or may have broken its transaction or schema.
        with suppress(Exception):
            latest = attempts.order_by("-created_at").values(*_ATTEMPT_FIELDS)[:MAX_ATTEMPTS_SHOWN]
            for row in reversed(list(latest)):
                lines.append(" ".join(f"{name}={value}" for name, value in row.items() if value))
    return lines
