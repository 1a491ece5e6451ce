"""Every test belongs to a part of the release check, and the smaller suites keep what they promise."""

import re
import shlex
import subprocess
import sys
from collections import Counter
from contextlib import nullcontext
from fnmatch import fnmatchcase
from types import SimpleNamespace

import pytest
import yaml

from scripts import release_check, suites
from scripts import test as runner
from scripts.results import Result, Run
from tests.compat.releases import RELEASES
from tests.support.sources import ROOT

PACKAGES = {path.parent.name for path in ROOT.glob("webhooks_app/*/__init__.py")}


def collect(*arguments):
    """Return the IDs of the tests that pytest would run with these arguments."""
    command = [sys.executable, "-m", "pytest", "--collect-only", "-q", "-p", "no:randomly", *arguments]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=600, check=False)
    assert done.returncode == 0, done.stdout[-2000:] + done.stderr
    return [line for line in done.stdout.splitlines() if line.startswith("tests/") and "::" in line]


@pytest.mark.long
def test_each_test_belongs_to_exactly_one_part():
    everything = collect("-m", "")
    counts = Counter(test for part in suites.DISJOINT_PARTS for test in collect(*part.build_selection()))
    assert len(everything) > 10_000
    assert {test: counts[test] for test in everything if counts[test] != 1} == {}


@pytest.mark.long
def test_make_test_selects_each_named_test():
    selected = collect(*suites.QUICK.build_selection())
    names = {name for test in selected for name in (test, test.partition("[")[0])}
    assert {suites.WORKER_TEST, *suites.LOSS_TESTS} - names == set()


def test_each_folder_of_tests_belongs_to_one_part():
    """This is the quick counterpart of the previous test. Three folders mark all their tests."""
    folders = {path.relative_to(ROOT).parts[1] for path in ROOT.glob("tests/**/test_*.py")}
    assigned = [folder for names in suites.FOLDERS.values() for folder in names]
    assert sorted([*assigned, "customers", "browser", "chaos"]) == sorted(folders)


def test_every_selected_path_exists():
    patterns = {path for selected in runner.OPTIONS.values() for suite in selected for path in suite.paths}
    files = {pattern.partition("::")[0] for pattern in (*patterns, *suites.GUARDS)}
    assert [pattern for pattern in files if not any(ROOT.glob(pattern))] == []


def test_make_test_has_tests_of_every_package():
    folders = {path.name for path in (ROOT / "tests").iterdir()}
    selected = {path.split("/")[1] for path in suites.QUICK_PATHS}
    # All tests in this folder need other servers or many seconds.
    assert (PACKAGES & folders) - selected == {"migrations"}


def test_guards_upgrade_the_oldest_and_the_newest_release():
    def is_guarded(version):
        test = f"tests/compat/test_upgrade.py::test_sequences_continue[{version}/postgresql]"
        return any(fnmatchcase(test, guard) for guard in suites.GUARDS)

    first, *_, last = RELEASES
    assert list(filter(is_guarded, RELEASES)) == [first, last]


@pytest.mark.parametrize(("outcome", "exit_code"), [("passed", 0), ("skipped", 1), (None, 1)])
def test_ci_fails_if_a_guard_does_not_run(outcome, exit_code, monkeypatch):
    first, *others = [guard.replace("*", "") for guard in suites.GUARDS]
    results = [Result(1, "passed", test) for test in others]
    if outcome:
        results.append(Result(1, outcome, first))
    monkeypatch.setenv("CI", "true")
    monkeypatch.delenv("ALLOW_MISSING", raising=False)
    monkeypatch.setattr(runner, "run_with_servers", lambda *_: ([Run("guards", 0, 1, results)], []))
    assert runner.main(["--ci"]) == exit_code


@pytest.mark.parametrize("reason", ["not run, optional: samples in Go", "no generator"])
@pytest.mark.parametrize(("part", "exit_code"), [("customers", 1), ("interfaces", 0)])
def test_customers_part_cannot_skip_a_test(part, exit_code, reason, monkeypatch):
    run = Run(part, 0, 1, [Result(1, "passed", "first"), Result(1, "skipped", "second", reason)])
    monkeypatch.setenv("CI", "true")
    monkeypatch.delenv("ALLOW_MISSING", raising=False)
    monkeypatch.setattr(runner, "run_with_servers", lambda *_: ([run], []))
    assert runner.main([f"--part={part}"]) == exit_code


@pytest.mark.parametrize(("codes", "expected"), [([0, 5], 0), ([5, 5], 5), ([5, 1], 1)])
def test_arguments_can_select_tests_from_only_one_suite(codes, expected, monkeypatch):
    runs = [Run("suite", code, 1, []) for code in codes]
    monkeypatch.setattr(runner, "run_with_servers", lambda *_: (runs, []))
    assert runner.main(["--ci", "-k", "lease"]) == expected


def test_workflow_runs_every_part():
    job = yaml.safe_load((ROOT / ".github/workflows/ci.yml").read_text())["jobs"]["release-check"]
    assert job["strategy"]["matrix"]["part"] == list(release_check.COMMANDS)
    assert job["steps"][-1]["run"] == "make release-check PARTS=${{ matrix.part }}"


def read_table(heading):
    """Return the names in each cell of the table on the release page whose first column has this heading."""
    text = (ROOT / "docs/contributing/release.md").read_text()
    rows = text[text.index(f"| {heading} |") :].partition("\n\n")[0].splitlines()[2:]
    return [[re.findall("`(.+?)`", cell) for cell in row.strip("|").split("|")] for row in rows]


def test_release_page_describes_every_part():
    assert [name for names, *_ in read_table("Part") for name in names] == list(release_check.COMMANDS)


@pytest.mark.parametrize("arguments", [[], ["--part=workers"], ["tests/core", "-k", "a or b"]])
def test_failed_run_prints_a_command_with_both_seeds(arguments, monkeypatch, capsys, tmp_path):
    started = []

    def fail(command, env, **_):
        started.append((command, env["PYTHONHASHSEED"]))
        return SimpleNamespace(returncode=1)

    monkeypatch.setattr(runner.subprocess, "run", fail)
    monkeypatch.setattr(runner, "install_missing", lambda _: [])
    monkeypatch.setattr(runner, "servers", lambda _: nullcontext({}))
    monkeypatch.setattr(runner, "RESULTS", tmp_path)
    assert runner.main(arguments) == 1
    variable, *words = shlex.split(capsys.readouterr().out.splitlines()[-1].partition(": ")[2])
    monkeypatch.setattr(runner, "ORDER_SEED", -1)
    runner.main(words[3:])

    (first, hash_seed), (second, _) = started
    assert variable == f"PYTHONHASHSEED={hash_seed}"
    # pytest uses the last seed.
    assert sorted(second) == sorted([*first, "--randomly-seed=-1"])
    assert second[-1] in first
