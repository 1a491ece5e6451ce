"""Reports sent by the real Sentry SDK contain no secrets and are still useful."""

import json
import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from webhooks_app.scrubbing.reports import scrub_event

pytestmark = pytest.mark.once


def strings(value: Any, path: str = "") -> Iterator[tuple[str, str]]:
    """Yield every string in a report with its location."""
    if isinstance(value, dict):
        for key, each in value.items():
            yield from strings(each, f"{path}/{key}")
    elif isinstance(value, list):
        for each in value:
            yield from strings(each, path)
    elif isinstance(value, str):
        yield path, value


@pytest.mark.slow
@pytest.mark.parametrize("mode", ["defaults", "tracing"])
def test_no_entry_point_sends_secrets(tmp_path: Path, mode: str) -> None:
    output = tmp_path / "reports.json"
    shared = ("TEST_", "WEBHOOKS_TEST_RUN", "SENTRY_")
    environment = {name: value for name, value in os.environ.items() if not name.startswith(shared)}
    process = subprocess.run(
        [sys.executable, "-m", "tests.scrubbing.scenarios", str(output), mode],
        cwd=Path(__file__).parents[2],
        env={**environment, "DJANGO_SETTINGS_MODULE": "tests.settings"},
        capture_output=True,
        text=True,
        check=False,
    )
    assert process.returncode == 0, process.stderr[-3000:]
    result = json.loads(output.read_text())
    sent = set(strings(result["reports"]))

    leaks = {
        (name, path) for path, text in sent for name, value in result["secrets"].items() if value in text
    }
    assert not leaks, "\n".join(map(str, sorted(leaks)))

    for scenario in result["reports"].keys() - {"logged"}:
        assert (f"/{scenario}/exception/values/value", "the database is unavailable") in sent
    assert ("/api/exception/values/stacktrace/frames/function", "register_endpoint") in sent
    assert ("/python/exception/values/stacktrace/frames/vars/order", "'order-1001'") in sent
    assert ("/unrelated/request/data/note", "order-1002") in sent
    errors = [report for report in result["reports"]["receiving_view"] if "exception" in report]
    assert {str(report["request"]["data"]) for report in errors} == {"[Filtered]"}
    if mode == "tracing":
        assert ("/api/dist", "own") in sent
        assert ("/library/logger", "library") in sent
        assert ("/logged/exception/values/type", "ConnectionError") in sent


def test_variables_of_the_apps_frames_are_filtered() -> None:
    frames = [
        {"module": "shop.views", "vars": {"order": "'order-1001'"}},
        {"module": "webhooks_app.actions.endpoints.register", "vars": {"headers": "{'X-Key': 'hunter2'}"}},
    ]
    report = {
        "exception": {"values": [{"stacktrace": {"frames": frames}}]},
        "request": {"url": "https://shop.test/settings/", "data": {"token": "hunter2"}},
    }
    sent = json.dumps(scrub_event(report))
    assert "hunter2" not in sent
    assert "order-1001" in sent
