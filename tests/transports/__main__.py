"""Print the outcome of each named cell: `python -m tests.transports CELL...`."""

import json
import resource
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from tempfile import TemporaryDirectory

from .cells import Cell
from .receivers import Receivers
from .sending import run_cell

# A cell with one host spends most of its time waiting.
CONCURRENT_CELLS = 12


def main(names):
    _, max_files = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (max_files, max_files))
    cells = list(map(Cell.parse, names))
    with TemporaryDirectory() as folder, Receivers(Path(folder)) as receivers:
        for cell in cells:
            receivers.get_port(cell)

        def report(cell):
            return f"{cell} {json.dumps(run_cell(cell, receivers))}"

        with ThreadPoolExecutor(CONCURRENT_CELLS) as threads:
            for line in threads.map(report, [cell for cell in cells if cell.hosts == 1]):
                print(line, flush=True)
        for line in map(report, [cell for cell in cells if cell.hosts > 1]):
            print(line, flush=True)


if __name__ == "__main__":
    main(sys.argv[1:])
