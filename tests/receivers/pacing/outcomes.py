"""Run cells in another process. `python -m tests.receivers.pacing.outcomes` records a release's outcomes."""

import json
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import NamedTuple

from tests.compat.releases import ROOT, extract_release, run_module

from .cells import Cell, list_cells

RELEASE = "0.8.0"
RECORD = Path(__file__).with_name(f"{RELEASE}.txt")


class Outcome(NamedTuple):
    """A summary of a receiver's log. After the receiver has changed, a minute is left out of the counts.

    Attributes:
        share: The share of the receiver's capacity that a backlog used for new events, after the ramp.
        max_wait: Without a backlog, the longest wait of an event whose request did not hang.
        last_wait: The shortest wait at the end of steady traffic. It is 0 if no backlog has lasted.
        rejections: The requests that the receiver rejected because all its workers were busy.
    """

    timeouts: int
    duplicates: int
    share: float
    max_wait: float
    last_wait: float
    rejections: int


def run_cells(cells):
    return _parse(_simulate(cells, ROOT))


def read_record():
    return _parse(RECORD.read_text(encoding="utf-8"))


def _simulate(cells, source):
    return run_module("tests.receivers.pacing", *map(str, cells), source=source)


def _parse(text):
    rows = (line.split(" ", 1) for line in text.splitlines())
    return {Cell.parse(name): Outcome(*json.loads(values)) for name, values in rows}


if __name__ == "__main__":
    with TemporaryDirectory() as folder:
        extract_release(RELEASE, Path(folder))
        text = _simulate(list_cells(), Path(folder))
    RECORD.write_text(text, encoding="utf-8")
