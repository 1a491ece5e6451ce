"""A write that returns has stored the rows that it stores in a project without the app.

The tests run a sample. Set GRID=full to run every cell, and GRID_SOURCE to a folder with another
`webhooks_app` package to try that one.
"""

import json
import os
import random
import subprocess
import sys
from typing import NamedTuple

import pytest

from scripts.services import MariaDB
from tests.compat.releases import ROOT, environment
from tests.support.databases import made
from tests.support.plugins.servers import private, requires

from .cells import CATCHING_HABITS, CELLS, EMPTY_STEPS, HARMLESS_HABITS, SAVES, VIEW_CELLS, Cell

pytestmark = [pytest.mark.slow, pytest.mark.once]

SAMPLE_SIZE = 250
REPORTED_FAULTS = [
    Cell("create an order", "autocommit", "post receiver", habit, option)
    for habit in ("catch a write", "catch a raw query", "catch in own atomic")
    for option in ("", "skip_unsubscribed")
]
SELECTED_CELLS = (
    [*CELLS, *VIEW_CELLS]
    if os.environ.get("GRID") == "full"
    else [*REPORTED_FAULTS, *VIEW_CELLS, *random.Random(0).sample(CELLS, SAMPLE_SIZE)]
)


class Outcome(NamedTuple):
    error: str | None
    rows: list
    event_count: int


def run_cells(cells, urls, mode):
    variables = environment(mode=mode, **urls)
    variables["DJANGO_SETTINGS_MODULE"] = "tests.connect.transactions.settings"
    output = subprocess.check_output(
        [sys.executable, "-m", "tests.connect.transactions"],
        cwd=os.environ.get("GRID_SOURCE", ROOT),
        env=variables,
        input=json.dumps(cells),
        text=True,
    )
    return dict(zip(cells, map(Outcome._make, json.loads(output)), strict=True))


@pytest.fixture(
    scope="module",
    params=["postgresql", "sqlite", pytest.param("mariadb", marks=requires("mariadb-server-core"))],
)
def urls(request, tmp_path_factory):
    sqlite_url = f"sqlite:///{tmp_path_factory.mktemp('grid')}/db.sqlite3"
    if request.param == "postgresql":
        with made(request.getfixturevalue("postgres_url")) as url:
            yield {"database_url": url}
    elif request.param == "mariadb":
        for server in private(MariaDB):
            yield {"database_url": server.url, "delivery_url": sqlite_url}
    else:
        yield {"database_url": sqlite_url}


@pytest.fixture(scope="module")
def without_app(urls):
    cells = list(dict.fromkeys(cell._replace(option="") for cell in SELECTED_CELLS))
    outcomes = run_cells(cells, urls, "without the app")
    return {cell: outcomes[cell._replace(option="")] for cell in SELECTED_CELLS}


def list_faults(cell, outcome, plain):
    # Without the app, nothing calls `tenant`, whose habit can write to the last table.
    compared = slice(-1) if cell.place == "tenant" else slice(None)
    if outcome.error is None and outcome.rows[compared] != plain.rows[compared]:
        yield "returned, but stored other rows"
    if cell.habit in HARMLESS_HABITS and outcome.error:
        yield "raised for a harmless habit"
    if cell.write in EMPTY_STEPS and outcome.error:
        yield "raised for a view that had nothing to lose"
    is_emitting = cell.caller != "webhook" or cell.write == "save a connected row"
    if is_emitting and cell.habit in HARMLESS_HABITS and not cell.option and not outcome.event_count:
        yield "emitted nothing"
    if cell.caller == "atomic" and cell.place != "tenant" and outcome[:2] != plain[:2]:
        yield "changed how the project's own block ends"
    is_after_the_commit = cell.place in ("post receiver", "late receiver")
    is_before_the_transaction = cell.place == "pre receiver" and cell.option != "condition"
    if (
        (is_after_the_commit or is_before_the_transaction)
        and cell.write in SAVES
        and outcome[:2] != plain[:2]
    ):
        yield "changed what a receiver can do"
    is_single_save = cell.write in SAVES and cell.caller != "atomic"
    has_caught = cell.habit in CATCHING_HABITS and outcome.error and not plain.error
    must_explain = has_caught and (is_single_save or cell.caller == "webhook")
    if must_explain and not ("caught" in outcome.error and "atomic()" in outcome.error):
        yield "raised an error that does not name the cause and the remedy"


def test_write_raises_or_stores_the_same_rows(urls, without_app):
    outcomes = run_cells(SELECTED_CELLS, urls, "connected")
    faults = [
        f"{fault}: {', '.join(cell)}: {outcome}, and without the app {without_app[cell]}"
        for cell, outcome in outcomes.items()
        for fault in list_faults(cell, outcome, without_app[cell])
    ]
    assert not faults, "\n".join([f"{len(faults)} faults in {len(outcomes)} cells", *faults])
    assert outcomes[REPORTED_FAULTS[0]].error is None
