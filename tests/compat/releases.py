"""The released versions, and a way to run the test project on one of them."""

import os
import subprocess
import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
DATA = Path(__file__).with_name("data")
# The commit of each release, from the oldest to the newest. Each has its database dumps in DATA.
RELEASES = {
    "0.1.0": "41460cc",
    "0.2.0": "e010ad8",
    "0.3.0": "13414478",
    "0.4.0": "fec54967",
    "0.5.0": "d41e7b73",
    "0.6.0": "ca143d19",
    "0.7.0": "0fed71e3",
    "0.8.0": "563caa7f",
    "0.9.0": "1e648ed5",
    "0.10.0": "729daf11",
    "0.11.0": "6a1b51c4",
    "0.12.0": "40bcdfe3",
    "0.13.0": "3ab9d36d",
    "0.14.0": "33cd14be",
    "0.15.0": "4d8ea25b",
    "0.15.1": "ca8ea89f",
}
# The release that the working tree is compared with, and that it can be rolled back to. A patch release keeps
# that of its series.
PREVIOUS_RELEASE = "0.15.1"


def extract_release(version: str, directory: Path) -> None:
    """Copy a release's `webhooks_app` package from the git history to a directory."""
    archive = subprocess.check_output(["git", "archive", RELEASES[version], "webhooks_app"], cwd=ROOT)
    subprocess.run(["tar", "-x"], cwd=directory, input=archive, check=True)


def environment(**variables: object) -> dict[str, str]:
    """Return the environment of the test project. Each keyword becomes a COMPAT_ variable."""
    own = {f"COMPAT_{name.upper()}": str(value) for name, value in variables.items()}
    return {**os.environ, "DJANGO_SETTINGS_MODULE": "tests.compat.settings", "PYTHONPATH": str(ROOT), **own}


def run_module(*arguments: str, source: Path = ROOT, **variables: object) -> str:
    """Run `python -m` with the `webhooks_app` package in the directory `source`, and return the output."""
    command = [sys.executable, "-m", *arguments]
    done = subprocess.run(command, cwd=source, env=environment(**variables), capture_output=True, text=True)
    assert done.returncode == 0, done.stderr
    return done.stdout
