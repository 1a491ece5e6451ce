"""Read a JSON list of cells from the standard input, and print their outcomes."""

import json
import sys

import django

from .cells import Cell


def main():
    django.setup()
    from .project import run_cell, set_up

    set_up()
    json.dump([run_cell(Cell(*values)) for values in json.load(sys.stdin)], sys.stdout)


if __name__ == "__main__":
    main()
