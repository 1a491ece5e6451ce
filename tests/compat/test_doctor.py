"""A database from each release passes the doctor right after its upgrade."""

import json
from contextlib import ExitStack
from datetime import UTC, datetime, timedelta

import pytest

from tests.support.databases import made
from tests.support.net.receiver import Receiver

from .dumps import restore
from .releases import DATA, RELEASES, run_module

DOWNTIME = timedelta(minutes=10)


@pytest.mark.parametrize("vendor", ["sqlite", "postgresql"])
@pytest.mark.parametrize("version", RELEASES)
def test_doctor_passes_before_the_first_pruning(request, tmp_path, version, vendor):
    manifest = json.loads((DATA / version / f"{vendor}.json").read_text())
    with ExitStack() as stack:
        url = f"sqlite:///{tmp_path}/db.sqlite3"
        if vendor == "postgresql":
            url = stack.enter_context(made(request.getfixturevalue("postgres_url")))
        receiver = stack.enter_context(Receiver(status=204, keep_alive=False))
        shift = datetime.now(UTC) - DOWNTIME - datetime.fromisoformat(manifest["filled_at"])
        restore(url, DATA / version / f"{vendor}.sql.gz", shift=shift, port=receiver.port)
        project = {"database_url": url, "port": receiver.port}
        run_module("django", "migrate", **project)
        assert run_module("tests.compat.first_start", **project) == ""
