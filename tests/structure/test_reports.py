"""What a test run reports, and which tests are everyday tests."""

import os
import subprocess
import sys

import pytest

from scripts.results import RESULTS_VARIABLE, Result, Run, read_results, summarize
from tests.support.actions.builders import make_attempt, make_delivery, make_endpoint
from tests.support.actions.fixtures import NETWORK
from tests.support.plugins import reports
from tests.support.plugins.servers import requires
from tests.support.plugins.tiers import REST_PATHS
from tests.support.sources import ROOT
from webhooks_app.models import Attempt

TESTS = """
import pytest

@pytest.fixture
def broken():
    yield
    raise OSError

def test_passes(): pass
def test_fails(): assert False
def test_fails_in_teardown(broken): pass
def test_skipped(): pytest.skip("not run: Redis\\t(package redis-server)")
"""
PLAIN = ["-p", "no:django", "-p", "no:schemathesis", "-p", "no:cacheprovider", "-c", os.devnull]


@pytest.mark.slow
def test_each_test_has_one_result(tmp_path):
    (tmp_path / "test_a.py").write_text(TESTS)
    (tmp_path / "test_b.py").write_text("import pytest; pytest.importorskip('absent', reason='not run: it')")
    path = tmp_path / "results.tsv"
    subprocess.run(
        [sys.executable, "-m", "pytest", *PLAIN, "-n", "1", "-p", reports.__name__, "--rootdir", ".", "."],
        cwd=tmp_path,
        env={**os.environ, RESULTS_VARIABLE: str(path), "PYTHONPATH": str(ROOT)},
        capture_output=True,
        check=False,
    )
    assert sorted((result.test, result.outcome, result.reason) for result in read_results(path)) == [
        ("test_a.py::test_fails", "failed", ""),
        ("test_a.py::test_fails_in_teardown", "failed", ""),
        ("test_a.py::test_passes", "passed", ""),
        ("test_a.py::test_skipped", "skipped", "not run: Redis (package redis-server)"),
        ("test_b.py", "skipped", "not run: it"),
    ]


def test_summary_fits_on_one_screen():
    outcomes = ["passed", "failed", "skipped"] * 100
    results = [Result(number, outcome, f"test_{number}") for number, outcome in enumerate(outcomes)]
    runs = [Run("rest", 1, 60, results), Run("sqlite", 0, 30, results[:1])]
    lines = list(summarize(runs, show_slowest=True))
    assert len(lines) < 20
    assert lines[0] == "SLOW: 299 s test_299"
    assert lines[-4:] == [
        "FAILED: test_22",
        "FAILED: 92 more",
        "rest: FAILED (exit code 1), 100 failed, 100 passed, 100 skipped in 60 s",
        "sqlite: ok, 1 passed in 30 s",
    ]
    assert next(summarize(runs, show_slowest=False)) == "FAILED: test_1"


@pytest.mark.django_db
def test_failed_test_shows_its_attempts(request, settings):
    settings.WEBHOOKS = {**settings.WEBHOOKS, **NETWORK}
    make_attempt(make_delivery(make_endpoint()))
    Attempt.objects.update(status="failed", error="tls", detail="handshake_too_costly")
    call = pytest.CallInfo.from_call(lambda: pytest.fail("no delivery"), "call")
    report = request.node.ihook.pytest_runtest_makereport(item=request.node, call=call)
    shown = dict(report.sections)["Latest delivery attempts"]
    assert "status=failed error=tls detail=handshake_too_costly" in shown


@pytest.mark.parametrize("start", REST_PATHS)
def test_paths_of_the_rest_exist(start):
    assert any(ROOT.glob(f"{start}*"))


@pytest.mark.parametrize(
    "is_rest",
    [
        False,
        pytest.param(False, marks=requires("redis-server")),
        pytest.param(True, marks=requires("nats-server")),
        pytest.param(True, marks=pytest.mark.long),
    ],
)
def test_slow_tests_and_other_servers_belong_to_the_rest(request, is_rest):
    assert bool(request.node.get_closest_marker("rest")) == is_rest
