"""Run cells in another process, and keep the outcomes of a release: `python -m tests.receivers.outcomes`."""

import json
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import NamedTuple

from tests.compat.releases import ROOT, extract_release, run_module

from .cells import KNOWN_FAULTS, Cell, add_comparisons, list_situations

RELEASE = "0.6.0"
RECORD = Path(__file__).with_name(f"{RELEASE}.txt")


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


def read_record():
    return _parse(RECORD.read_text(encoding="utf-8"))


def _simulate(cells, source):
    return run_module("tests.receivers", *map(str, cells), source=source)


def _parse(text):
    rows = (line.split(" ", 1) for line in text.splitlines())
    return {Cell.parse(name): Outcome(*json.loads(values)) for name, values in rows}


if __name__ == "__main__":
    with TemporaryDirectory() as folder:
        extract_release(RELEASE, Path(folder))
        text = _simulate(add_comparisons([*list_situations(), *KNOWN_FAULTS]), Path(folder))
    RECORD.write_text(text, encoding="utf-8")
