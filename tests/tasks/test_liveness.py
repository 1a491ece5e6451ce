"""The liveness check, run as a container runs it."""

import os
import subprocess
import sys

import pytest

from tests.support.sources import ROOT
from webhooks_app.liveness import LivenessFile


def probe(*arguments, python_options=()):
    command = [sys.executable, *python_options, "-m", "webhooks_app.liveness", *arguments]
    return subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)


@pytest.fixture
def directory(tmp_path, monkeypatch):
    monkeypatch.setenv("WEBHOOKS_LIVENESS_DIR", str(tmp_path / "liveness"))
    return tmp_path / "liveness"


@pytest.fixture
def file(directory):
    created = LivenessFile()
    yield created
    created.remove()


def test_check_fails_only_after_the_maximum_age(file):
    file.update(inactive_seconds=60)
    assert (probe().returncode, probe("--max-age", "59").returncode) == (0, 1)
    file.update(inactive_seconds=200)
    assert f"process {os.getpid()} has been stuck" in probe().stderr


def test_check_needs_no_installed_package(file):
    file.update(inactive_seconds=0)
    assert probe(python_options=["-S"]).returncode == 0


def test_file_of_a_dead_process_is_ignored_and_deleted(file, directory):
    """After a container restarts, another process can have the same ID."""
    directory.mkdir()
    stale = directory / f"{os.getpid()}-old.webhooks-liveness"
    stale.touch()
    unrelated = directory / "notes.txt"
    unrelated.touch()
    assert "No running worker" in probe().stderr
    file.update(inactive_seconds=0)
    assert (probe().returncode, stale.exists(), unrelated.exists()) == (0, False, True)


def test_deleted_file_is_created_again(file, directory):
    file.update(inactive_seconds=0)
    for path in directory.iterdir():
        path.unlink()
    directory.rmdir()
    file.update(inactive_seconds=0)
    assert probe().returncode == 0


def test_missing_variable_is_reported(monkeypatch):
    monkeypatch.delenv("WEBHOOKS_LIVENESS_DIR", raising=False)
    result = probe()
    assert result.returncode == 1
    assert "Set WEBHOOKS_LIVENESS_DIR" in result.stderr


@pytest.mark.parametrize("value", ["0", "nan", "inf", "soon"])
def test_invalid_maximum_age_is_rejected(value):
    assert "is not a positive number of seconds" in probe("--max-age", value).stderr
