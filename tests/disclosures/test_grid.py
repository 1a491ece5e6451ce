"""No reader gets a marker that is not meant for it. `markers.py` says who may have each.

Each cell runs in a process of its own, with OpenTelemetry's instrumentations of requests and urllib3.
`GRID=full` also checks that the grid finds the disclosures of 0.14.0.
"""

import json
import os
import sys

import pytest

from tests.compat.releases import ROOT, extract_release, run_module
from tests.hosts.host import uv
from tests.support.databases import made

from .markers import MARKERS, USERS

pytestmark = [pytest.mark.long, pytest.mark.once]
OTHER_SCHEMA = "superuser of beta's schema"
PLACES = {"command", "dump", "email to acme", "email to ops", "error report", "log", "metrics", "span"}
DEFAULTS = {"TRANSPORT": "requests", "TRACING": False}


def run_cell(options, users, *, database_url, source=ROOT, **variables):
    arguments = "tests.disclosures", json.dumps(options), json.dumps(sorted(users))
    schemas = OTHER_SCHEMA in users
    output = run_module(*arguments, source=source, database_url=database_url, schemas=schemas, **variables)
    return json.loads(output.splitlines()[-1])


def list_disclosures(result):
    return {
        (name, reader): place
        for name, places in result["found"].items()
        for reader, place in places.items()
        if reader not in MARKERS[name].reaches | MARKERS[name].may_reach
    }


def check(result, users):
    assert list_disclosures(result) == {}
    # The search proves something only if every marker was planted, and every reader got an output.
    absent_users = USERS - set(users)
    missing = {
        name: marker.reaches - absent_users - set(result["found"][name]) for name, marker in MARKERS.items()
    }
    assert {name: readers for name, readers in missing.items() if readers} == {}
    assert {*PLACES, *users} <= set(result["readers"])
    assert result["unreached"] == [], "Give these routes a row in installation.py, or a word in routes.py."
    assert result["is_traced"]


@pytest.fixture
def sqlite_url(tmp_path):
    return f"sqlite:///{tmp_path}/db.sqlite3"


@pytest.fixture
def with_schemas(postgres_url, tmp_path):
    """Return the arguments of a cell with django-tenants."""
    packages = tmp_path / "packages"
    uv(
        "pip",
        "install",
        "--python",
        sys.executable,
        "--no-deps",
        "--target",
        packages,
        "django-tenants>=3.8,<4",
        cwd=tmp_path,
    )
    with made(postgres_url) as url:
        yield {"database_url": url, "packages": packages}


@pytest.mark.parametrize("tracing", [False, True])
@pytest.mark.parametrize("transport", ["requests", "curl"])
def test_what_the_app_sends_and_stores(sqlite_url, transport, tracing):
    check(run_cell({"TRANSPORT": transport, "TRACING": tracing}, [], database_url=sqlite_url), [])


def test_every_route_for_every_user(sqlite_url):
    users = USERS - {OTHER_SCHEMA}
    check(run_cell(DEFAULTS, users, database_url=sqlite_url), users)


def test_every_route_with_django_tenants(with_schemas):
    users = {OTHER_SCHEMA, "superuser"}
    check(run_cell(DEFAULTS, users, **with_schemas), users)


if os.environ.get("GRID") == "full":

    def test_grid_finds_the_disclosures_of_the_release(with_schemas, tmp_path):
        extract_release("0.14.0", tmp_path)
        users = {OTHER_SCHEMA, "staff who view", "acme user who reads"}
        result = run_cell({**DEFAULTS, "TRACING": True}, users, source=tmp_path, **with_schemas)
        assert list_disclosures(result).keys() >= {
            ("acme's data", OTHER_SCHEMA),
            ("beta's forged event", "receiver platform"),
            ("acme's data", "receiver beta"),
            ("dropped value", "acme user who reads"),
            ("password hash", "receiver plain"),
            ("personal field of a model", "receiver plain"),
            ("personal field of a misspelled type", "receiver plain"),
            ("personal field in JSON text", "receiver plain"),
            ("chat URL", "span"),
            ("heartbeat URL", "span"),
            ("URL's path", "span"),
            ("proxy's password", "error report"),
            ("chat URL", "dump"),
            ("URL's query", "staff who view"),
            ("URL's query", "acme user who reads"),
        }
