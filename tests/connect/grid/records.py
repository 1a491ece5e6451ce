"""Run cells, and record their outcomes on the previous release. Never edit the file in `data`.

A record lists the distinct outcomes. For each situation, it then has the number of each cell's outcome.
"""

import json
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import NamedTuple

from tests.compat.releases import PREVIOUS_RELEASE, ROOT, environment, extract_release

from .cells import CELLS

DATA = Path(__file__).with_name("data")
RECORD = DATA / f"{PREVIOUS_RELEASE}.txt"


class Outcome(NamedTuple):
    """The name of the operation's exception, and the action, tenant and data of each event."""

    error: str | None
    events: list


def run_cells(cells, source=ROOT):
    """Return the outcome of each cell with the `webhooks_app` package in the directory `source`."""
    variables = environment(database_url="sqlite://:memory:")
    variables["DJANGO_SETTINGS_MODULE"] = "tests.connect.grid.settings"
    command = [sys.executable, "-m", "tests.connect.grid"]
    output = subprocess.check_output(command, cwd=source, env=variables, input=json.dumps(cells), text=True)
    return dict(zip(cells, map(Outcome._make, json.loads(output)), strict=True))


def group_by_situation():
    groups = {}
    for cell in CELLS:
        groups.setdefault(f"{cell.relation}, {cell.state}, {cell.operation}, {cell.caller}", []).append(cell)
    return groups


def write_record(outcomes):
    numbers = {}
    lines = []
    for situation, cells in group_by_situation().items():
        row = [numbers.setdefault(json.dumps(outcomes[cell]), len(numbers)) for cell in cells]
        lines.append(f"{situation}: {' '.join(map(str, row))}")
    legend = [f"{number}: {outcome}" for outcome, number in numbers.items()]
    RECORD.write_text("\n".join([*legend, *lines, ""]))


def read_record():
    lines = dict(line.split(": ", 1) for line in RECORD.read_text().splitlines())
    return {
        cell: Outcome(*json.loads(lines[number]))
        for situation, cells in group_by_situation().items()
        for cell, number in zip(cells, lines[situation].split(), strict=True)
    }


def main():
    with tempfile.TemporaryDirectory() as directory:
        extract_release(PREVIOUS_RELEASE, Path(directory))
        outcomes = run_cells(CELLS, Path(directory))
    for path in DATA.glob("*.txt"):
        path.unlink()
    write_record(outcomes)


if __name__ == "__main__":
    main()
