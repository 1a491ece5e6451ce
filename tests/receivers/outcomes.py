"""Run cells in another process, and record a release: `python -m tests.receivers.outcomes [VERSION]`."""

import json
import sys
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import NamedTuple

from tests.compat.releases import ROOT, extract_release, run_module

from .cells import KNOWN_FAULTS, Cell, add_comparisons, list_situations

RELEASE = "0.8.0"
RECORDS = Path(__file__).parent


class Outcome(NamedTuple):
    """A summary of a receiver's log.

    Attributes:
        lost: How many events did not arrive, apart from those that the receiver always rejects.
        others_delay: The mean seconds until the arrival of the events whose first request succeeded.
    """

    lost: int
    is_disabled: bool
    accepted_requests: int
    failed_requests: int
    others_delay: float
    max_delay: int


def run_cells(cells):
    return _parse(_simulate(cells, ROOT))


def read_record(version=RELEASE):
    return _parse((RECORDS / f"{version}.txt").read_text(encoding="utf-8"))


def _simulate(cells, source):
    return run_module("tests.receivers", *map(str, cells), source=source)


def _parse(text):
    rows = (line.split(" ", 1) for line in text.splitlines())
    return {Cell.parse(name): Outcome(*json.loads(values)) for name, values in rows}


if __name__ == "__main__":
    version = sys.argv[1] if len(sys.argv) > 1 else RELEASE
    with TemporaryDirectory() as folder:
        extract_release(version, Path(folder))
        text = _simulate(add_comparisons([*list_situations(), *KNOWN_FAULTS]), Path(folder))
    (RECORDS / f"{version}.txt").write_text(text, encoding="utf-8")
