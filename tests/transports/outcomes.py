"""Run cells in another process, and record a release: `python -m tests.transports.outcomes [VERSION]`."""

import json
import sys
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import NamedTuple

from tests.compat.releases import ROOT, extract_release, run_module

from .cells import CELLS, Cell

RELEASE = "0.8.0"
# A record leaves out the cells without a mistake.
RECORDS = Path(__file__).parent


class Outcome(NamedTuple):
    """The mistakes in one cell, with the worst first.

    Attributes:
        lost: The events that the receiver did not get in three attempts.
        duplicates: The requests for an event that the receiver had already got.
        failed_attempts: The attempts that were aborted, or do not have the receiver's status.
        unread_headers: How many of `Retry-After` and `webhook-delivery` the last event's result lacks.
        errors: The kinds of failed attempts.
    """

    lost: int
    duplicates: int
    failed_attempts: int
    unread_headers: int
    errors: list[str]


FLAWLESS = Outcome(0, 0, 0, 0, [])


def run_cells(cells, source=ROOT):
    return _parse(run_module("tests.transports", *map(str, cells), source=source))


def read_record(version=RELEASE):
    return dict.fromkeys(CELLS, FLAWLESS) | _parse((RECORDS / f"{version}.txt").read_text(encoding="utf-8"))


def _parse(text):
    rows = (line.split(" ", 1) for line in text.splitlines())
    return {Cell.parse(name): Outcome(*json.loads(values)) for name, values in rows}


if __name__ == "__main__":
    version = sys.argv[1] if len(sys.argv) > 1 else RELEASE
    with TemporaryDirectory() as folder:
        extract_release(version, Path(folder))
        outcomes = run_cells(CELLS, Path(folder))
    lines = [f"{cell} {json.dumps(outcome)}\n" for cell, outcome in outcomes.items() if outcome != FLAWLESS]
    (RECORDS / f"{version}.txt").write_text("".join(lines), encoding="utf-8")
