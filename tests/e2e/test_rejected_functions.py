"""A server that rejects PostgreSQL's administrative functions still gets its events delivered."""

import pytest
from django.db import connections

from .invariants import check
from .project_releases import Release, stop
from .settings import ALIAS

FUNCTIONS = {"pg_last_wal_replay_lsn": "pg_lsn", "pg_backend_pid": "integer", "pg_is_in_recovery": "boolean"}
# Only the project's processes find the replacements.
SETTINGS = 'DATABASES[ALIAS]["OPTIONS"] = {"options": "-c search_path=public,hosted,pg_catalog"}\n'


@pytest.fixture(params=["feature_not_supported", "insufficient_privilege"])
def project(request, stage):
    stage.choice.webhooks["QUEUE"] = "notify"
    stage.choice.constants["webhooks_app.pipeline.scheduling.bookmarks:MIN_READ_INTERVAL_SECONDS"] = 0
    release = Release(stage, "hosted", "The customer has paid.")
    with (release.folder / "settings.py").open("a") as settings:
        settings.write(SETTINGS)
    with connections[ALIAS].cursor() as cursor:
        cursor.execute("CREATE SCHEMA hosted")
        for name, result in FUNCTIONS.items():
            body = f"BEGIN RAISE {request.param}; END"
            cursor.execute(f"CREATE FUNCTION hosted.{name}() RETURNS {result} LANGUAGE plpgsql AS '{body}'")
    yield release
    with connections[ALIAS].cursor() as cursor:
        cursor.execute("DROP SCHEMA hosted CASCADE")


def test_worker_logs_each_rejection_once_and_delivers(stage, project):
    stage.endpoint()
    events = stage.emit(3)
    project.manage("webhooks_run", "--once")
    assert stage.open() == 0
    worker = project.start_worker()
    for _ in range(3):
        events += stage.emit()
        stage.settle()
    report = project.manage("webhooks_doctor", status=None)
    stop(worker)

    assert check(stage.receiver.posts, events, endpoints=1).attempts == 6
    assert not worker.said("ERROR")
    for purpose in ("skip dead rows", "detect a pooler"):
        assert worker.text().count(f"rejects the query to {purpose}") == 1
    assert "a database query failed" not in report
