"""The scripts that the Makefile runs."""

import fcntl
import os
import re
import subprocess
import sys
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from bench import __main__ as bench
from scripts import packages, services, setup
from scripts import test as runner
from tests.browser.chromium import require_chromium
from tests.support.sources import ROOT


@pytest.mark.parametrize(
    ("not_run", "codes", "allowed", "expected"),
    [
        ([], [0, 0], "", 0),
        ([], [0, 1], "", 1),
        ([], [2, 1], "", 2),
        ([], [5], "", 5),
        (["redis"], [0], "", 1),
        (["redis"], [0], "1", 0),
        (["redis"], [1], "1", 1),
        (["not run, optional: npm"], [0], "", 0),
        (["not run, optional: npm", "not run: redis"], [0], "", 1),
    ],
)
def test_exit_code_in_ci(
    monkeypatch: pytest.MonkeyPatch, not_run: list[str], codes: list[int], allowed: str, expected: int
):
    monkeypatch.setenv("CI", "true")
    monkeypatch.setenv("ALLOW_MISSING", allowed)
    assert runner.report(not_run, codes) == expected


def test_missing_servers_are_listed_but_do_not_fail_a_local_run(monkeypatch, capsys):
    monkeypatch.delenv("CI", raising=False)
    reasons = ["not run: Redis (package redis-server)", "not run, optional: npm (packages nodejs and npm)"]
    assert runner.report(reasons, [0]) == 0
    lines = capsys.readouterr().out.splitlines()
    assert lines[0] == "NOT RUN: Redis (package redis-server)"
    assert lines[-1].endswith("sudo apt-get install nodejs npm redis-server")


def test_missing_servers_are_installed_once(monkeypatch: pytest.MonkeyPatch):
    missing, installed = ["redis-server", "rabbitmq-server"], []

    def install(names: Sequence[str]) -> bool:
        installed.append(list(names))
        missing.remove("redis-server")
        return False

    monkeypatch.setattr(services, "missing", lambda: list(missing))
    monkeypatch.setattr(packages, "install", install)
    assert services.install_missing(["postgresql", "redis-server", "rabbitmq-server"]) == ["rabbitmq-server"]
    assert installed == [["redis-server", "rabbitmq-server"]]


def test_benchmarks_install_their_servers(monkeypatch: pytest.MonkeyPatch):
    installed: list[str] = []
    monkeypatch.setattr(services, "missing", lambda: ["postgresql", "redis-server", "rabbitmq-server"])
    monkeypatch.setattr(packages, "install", installed.extend)
    assert bench.main(["--quick"]) == 1
    assert installed == ["postgresql", "redis-server"]
    assert bench.main([]) == 1
    assert installed[2:] == ["postgresql", "redis-server", "rabbitmq-server"]


def test_without_root_the_command_is_printed(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
):
    monkeypatch.setattr("os.geteuid", lambda: 1000)
    assert packages.install(["postgresql"]) is False
    assert "sudo apt-get install postgresql" in capsys.readouterr().out


@pytest.mark.parametrize("own_policy", [None, "exit 0"])
def test_installation_starts_no_services_and_keeps_the_machines_policy(own_policy, monkeypatch, tmp_path):
    policy = tmp_path / "policy-rc.d"
    monkeypatch.setattr(packages, "SERVICE_POLICY", policy)
    monkeypatch.setattr(packages, "CONFIGURATION", tmp_path)
    if own_policy:
        policy.write_text(own_policy)
    with packages.services_forbidden():
        assert (own_policy or "exit 101") in policy.read_text()
    assert (policy.read_text() if policy.exists() else None) == own_policy


def test_installation_enables_no_services_for_the_next_boot(monkeypatch, tmp_path):
    def enable(name):
        for link in (f"systemd/system/multi-user.target.wants/{name}.service", f"rc2.d/S01{name}"):
            (tmp_path / link).parent.mkdir(parents=True, exist_ok=True)
            (tmp_path / link).symlink_to(f"../{name}")

    monkeypatch.setattr(packages, "SERVICE_POLICY", tmp_path / "policy-rc.d")
    monkeypatch.setattr(packages, "CONFIGURATION", tmp_path)
    enable("ssh")
    with packages.services_forbidden():
        enable("nginx")
    assert {path.name for path in tmp_path.rglob("*") if path.is_symlink()} == {"ssh.service", "S01ssh"}


@pytest.fixture
def apt(monkeypatch, tmp_path):
    """The path of an empty script that replaces apt-get, for a user who appears to be root."""
    apt = tmp_path / "apt-get"
    apt.touch(0o755)
    monkeypatch.setenv("PATH", str(tmp_path), prepend=os.pathsep)
    monkeypatch.setattr("os.geteuid", lambda: 0)
    monkeypatch.setattr(packages, "SERVICE_POLICY", tmp_path / "policy-rc.d")
    monkeypatch.setattr(packages, "CONFIGURATION", tmp_path)
    return apt


def test_concurrent_installations_wait_for_each_other(apt):
    apt.write_text('#!/bin/sh\nmkdir "$0.lock" && sleep 0.1 && rmdir "$0.lock"\n')
    with ThreadPoolExecutor(2) as pool:
        assert list(pool.map(packages.install, [["chromium"], ["chromium"]])) == [True, True]


@pytest.mark.parametrize("step", ["update", "install"])
def test_installation_that_hangs_fails_at_its_deadline(step, apt, monkeypatch, capsys):
    apt.write_text(f'#!/bin/sh\ncase "$*" in *{step}*) flock "$0.dpkg" sleep 90;; esac\n')
    monkeypatch.setattr(packages, "INSTALL_TIMEOUT_SECONDS", 0.3)
    assert packages.install(["chromium"]) is False
    assert "apt-get install chromium did not finish within 0.3 seconds" in capsys.readouterr().out
    assert not packages.SERVICE_POLICY.exists()
    # The lock is free only if the script's child processes have ended too.
    subprocess.run(["flock", "--wait", "20", f"{apt}.dpkg", "true"], check=True)


def test_wait_for_another_installation_ends_at_the_deadline(apt, monkeypatch, capsys):
    apt.write_text("#!/bin/sh\n")
    monkeypatch.setattr(packages, "INSTALL_TIMEOUT_SECONDS", 0.3)
    with ThreadPoolExecutor(1) as pool, apt.open() as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        assert pool.submit(packages.install, ["chromium"]).result(timeout=20) is False
    assert "another installation did not finish within 0.3 seconds" in capsys.readouterr().out


def test_setup_step_that_hangs_fails_at_its_deadline(monkeypatch):
    monkeypatch.setattr(packages, "INSTALL_TIMEOUT_SECONDS", 0.3)
    with pytest.raises(SystemExit, match=r"sleep 30 did not finish within 0\.3 seconds"):
        setup.run(["sleep", "30"])


@pytest.mark.parametrize(("ci", "exit_code"), [("true", 1), ("", 0)])
def test_chromium_that_cannot_be_installed_fails_only_in_ci(ci, exit_code, monkeypatch, tmp_path):
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setenv("CI", ci)
    monkeypatch.delenv("ALLOW_MISSING", raising=False)
    with pytest.raises(pytest.skip.Exception, match="package chromium") as skip:
        require_chromium()
    assert runner.report([skip.value.msg], [0]) == exit_code


def test_makefile_and_setup_list_the_same_input_files():
    rule = next(line for line in (ROOT / "Makefile").read_text().splitlines() if "$(STAMP):" in line)
    assert tuple(rule.partition(":")[2].split()) == setup.SOURCES


def test_a_fingerprint_changes_with_the_files(monkeypatch: pytest.MonkeyPatch, tmp_path: Path):
    before = setup.digest()
    for name in setup.SOURCES:
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text("changed")
    monkeypatch.setattr(setup, "ROOT", tmp_path)
    assert setup.digest() != before


@pytest.mark.parametrize(
    ("runs", "groups"),
    [
        ([["--demo"], ["--demo"], [], [], ["--demo"]], [("demo",), ("test", "lint")]),
        ([[], ["--demo"]], [("test", "lint")]),
    ],
)
def test_demo_installs_only_its_own_dependencies(runs, groups, monkeypatch, tmp_path):
    installed = []
    monkeypatch.setattr(setup, "VENV", tmp_path)
    monkeypatch.setattr(setup, "install_project", lambda *_, groups: installed.append(groups))
    for step in ("make_venv", "fetch_wheels", "install_verifiers"):
        monkeypatch.setattr(setup, step, lambda *_: None)
    for arguments in runs:
        setup.main(arguments)
    assert installed == groups


def test_pip_is_enough_to_create_an_environment(monkeypatch, tmp_path):
    """Debian's Python has no ensurepip without the venv package."""
    monkeypatch.setitem(sys.modules, "ensurepip", None)
    monkeypatch.setattr(packages, "install", lambda names: pytest.fail(f"installed {names}"))
    commands = []
    monkeypatch.setattr(setup, "run", commands.append)
    setup.create_venv(tmp_path, sys.executable)
    assert "--without-pip" in commands[0]
    assert commands[1][-4:] == ["--python", tmp_path, "install", "pip"]


def test_documented_make_targets_exist():
    targets = set(re.findall(r"^([a-z-]+):", (ROOT / "Makefile").read_text(), re.MULTILINE))
    for page in (*ROOT.glob("*.md"), *ROOT.glob("docs/**/*.md"), ROOT / "tests/README.md"):
        assert set(re.findall(r"`make ([a-z-]+)", page.read_text())) <= targets, page


def test_documentation_index_lists_every_page():
    docs = ROOT / "docs"
    pages = {str(page.relative_to(docs)) for page in docs.rglob("*.md")}
    assert pages - set(re.findall(r"\]\((.+?)\)", (docs / "README.md").read_text())) == {"README.md"}
