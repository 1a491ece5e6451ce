"""Run cells in another process, and record a release: `python -m tests.outages.outcomes [VERSION]`."""

import json
import sys
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import NamedTuple

from tests.compat.releases import ROOT, extract_release, run_module

from .cells import CELLS, Cell

RELEASE = "0.8.0"
RECORDS = Path(__file__).parent


class Outcome(NamedTuple):
    """The mistakes in one cell, with the worst first.

    Attributes:
        wrong_emails: The emails to owners whose own host never failed.
        false_alerts: The alerts that blame the wrong side, or report a recovery that has not happened.
        uninformed_owners: The owners whose own host failed, and who got no email.
        alerted_at: The minute of the first alert about the network, if any.
    """

    wrongly_disabled: int
    wrong_emails: int
    false_alerts: int
    uninformed_owners: int
    alerted_at: int | None


def run_cells(cells):
    return _parse(_simulate(cells, ROOT))


def read_record(version=RELEASE):
    return _parse((RECORDS / f"{version}.txt").read_text(encoding="utf-8"))


def _simulate(cells, source):
    return run_module("tests.outages", *map(str, cells), source=source)


def _parse(text):
    rows = (line.split(" ", 1) for line in text.splitlines())
    return {Cell.parse(name): Outcome(*json.loads(values)) for name, values in rows}


if __name__ == "__main__":
    version = sys.argv[1] if len(sys.argv) > 1 else RELEASE
    with TemporaryDirectory() as folder:
        extract_release(version, Path(folder))
        (RECORDS / f"{version}.txt").write_text(_simulate(CELLS, Path(folder)), encoding="utf-8")
