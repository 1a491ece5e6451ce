"""Run a grid's cells in another process, and keep the record of a release's outcomes."""

import json
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from tests.compat.releases import ROOT, extract_release, run_module

# The modules that the simulations import, and their paths in the releases that have them elsewhere.
MOVED_MODULES = {"runtime/ids.py": "webhooks_app.ids"}


def prepare_release(version: str, directory: Path) -> None:
    """Copy a release's package to a directory, and make its modules importable by their current paths."""
    extract_release(version, directory)
    for name, module in MOVED_MODULES.items():
        path = directory / "webhooks_app" / name
        if not path.exists():
            path.write_text(f"import sys\nimport {module}\n\nsys.modules[__name__] = {module}\n")


@dataclass(frozen=True, kw_only=True)
class Grid:
    """A package that prints the outcome of each cell that is named on its command line.

    Attributes:
        cells: The cells of a record, which is the file `VERSION.txt` in the package.
        release: The version that the tests compare with.
        default: The outcome that a record leaves out, if any.
    """

    package: str
    cells: Sequence[Any]
    cell_type: Any
    outcome_type: Any
    release: str
    default: Any = None

    def run_cells(self, cells, source=ROOT):
        """Return the outcome of each cell with the `webhooks_app` package in the directory `source`."""
        return self._parse(run_module(self.package, *map(str, cells), source=source))

    def read_record(self, version=None):
        omitted = {} if self.default is None else dict.fromkeys(self.cells, self.default)
        return omitted | self._parse(self._get_path(version).read_text(encoding="utf-8"))

    def write_record(self, version=None):
        with TemporaryDirectory() as folder:
            prepare_release(version or self.release, Path(folder))
            outcomes = self.run_cells(self.cells, Path(folder))
        lines = [
            f"{cell} {json.dumps(outcome)}\n" for cell, outcome in outcomes.items() if outcome != self.default
        ]
        self._get_path(version).write_text("".join(lines), encoding="utf-8")

    def _get_path(self, version):
        return ROOT.joinpath(*self.package.split("."), f"{version or self.release}.txt")

    def _parse(self, text):
        rows = (line.split(" ", 1) for line in text.splitlines())
        return {self.cell_type.parse(name): self.outcome_type(*json.loads(values)) for name, values in rows}
