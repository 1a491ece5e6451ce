"""The manual's script repairs each kind of damage that a table's rebuild outside a transaction can cause."""

import os
import shlex
import shutil
import sqlite3
import subprocess
import sys
from collections.abc import Callable
from contextlib import closing, suppress
from pathlib import Path
from typing import Any

import pytest
from django.db import DatabaseError, transaction

from tests.support.databases import ALIAS, Database
from tests.support.manual import find_example
from tests.support.pipeline.fixtures import receiver, wakes
from tests.support.sources import ROOT
from webhooks_app import Actor, emit, endpoints
from webhooks_app.actions.access import api_keys, portal_links
from webhooks_app.actions.python_caller import SYSTEM_ACTOR
from webhooks_app.migrations import _concurrently
from webhooks_app.models import ApiKey, EndpointState
from webhooks_app.worker import inline

__all__ = ["receiver", "wakes"]

PAGE = "howto/upgrade.md"
STATES = "webhooks_app_endpointstate"
SETTINGS = """from tests.settings import *
DATABASES = {{"default": {{"ENGINE": "django.db.backends.sqlite3", "NAME": {name!r}}}}}
WEBHOOKS = {{**WEBHOOKS, "QUEUE": "poll", "URL_PROOF": {proof!r}}}
"""


class Project:
    """A project with a SQLite database, and the manual's script beside its `manage.py`."""

    def __init__(self, database: Database, directory: Path) -> None:
        self.database = database
        self.directory = directory
        self.file = database.connection.settings_dict["NAME"]
        shutil.copy(ROOT / "manage.py", directory)
        find_example(PAGE, "# repair_sqlite.py").write(directory)

    def run(self, command: str, *, proof: str = "none") -> str:
        """Run a command line that starts with `python`, and return its output."""
        (self.directory / "shop_settings.py").write_text(SETTINGS.format(name=self.file, proof=proof))
        self.database.connection.close()
        done = subprocess.run(
            [sys.executable, "-B", *shlex.split(command)[1:]],
            cwd=self.directory,
            env={**os.environ, "DJANGO_SETTINGS_MODULE": "shop_settings", "PYTHONPATH": str(ROOT)},
            capture_output=True,
            text=True,
            timeout=300,
            check=False,
        )
        assert done.returncode == 0, done.stderr
        return done.stdout

    def repair(self, *, proof: str = "none") -> str:
        return self.run(find_example(PAGE, "import repair_sqlite").source, proof=proof)

    def migrate_without_transactions(self, target: str | None, after: str, write: str | None = None) -> None:
        """Migrate, and after a statement, either write from another connection or interrupt."""

        def intervene(execute: Callable[..., Any], sql: str, *arguments: Any) -> Any:
            result = execute(sql, *arguments)
            if sql.startswith(after):
                if write is None:
                    raise KeyboardInterrupt
                with closing(sqlite3.connect(self.file)) as other:
                    other.executescript(write)
            return result

        with pytest.MonkeyPatch.context() as patch, self.database.connection.execute_wrapper(intervene):
            patch.setattr(_concurrently, "briefly", lambda editor, tables, change: change())
            with suppress(KeyboardInterrupt):
                self.database.migrate(target)


@pytest.fixture
def project(sqlite: Database, tmp_path: Path, settings: Any, wakes: object) -> Project:
    """A migrated project with one endpoint. The app uses its database in this process too."""
    network = {"STATIC_HOSTS": {"hooks.example.com": ["127.0.0.1"]}, "ALLOW_NETWORKS": ["127.0.0.0/8"]}
    settings.WEBHOOKS = {**settings.WEBHOOKS, **network, "DATABASE": ALIAS, "OUTBOX_DATABASES": [ALIAS]}
    sqlite.migrate()
    endpoints.create("https://hooks.example.com/in", ["*"], tenant="acme")
    return Project(sqlite, tmp_path)


def create_key() -> api_keys.CreatedKey:
    return api_keys.create_api_key(SYSTEM_ACTOR, scope="platform", permissions=["webhooks:manage"])


@pytest.mark.parametrize("start", ["0057", "0001"])
def test_healthy_database_is_only_migrated(project: Project, start: str) -> None:
    expected = project.database.schema()
    project.database.migrate(start)
    project.database.migrate("0059")
    assert project.repair() == "Done.\n"
    assert project.database.schema() == expected


@pytest.mark.parametrize(
    ("start", "target", "after", "error", "report"),
    [
        ("0057", None, 'INSERT INTO "new__webhooks_app_apikey"', "already exists", "Dropped the leftover"),
        ("0057", None, f'DROP TABLE "{STATES}"', "does not exist", f"Restored the table {STATES}"),
        ("0057", None, f'ALTER TABLE "new__{STATES}"', None, "Created the index webhooks_state_alarm"),
        ("0057", None, 'DROP TABLE "webhooks_app_statistic"', "does not exist", "Created the index"),
        ("0046", None, 'DROP TABLE "webhooks_app_job"', "does not exist", "Restored the table"),
        ("0058", "0057", f'DROP TABLE "{STATES}"', "does not exist", f"Restored the table {STATES}"),
    ],
)
def test_interrupted_rebuild_is_repaired(
    project: Project, start: str, target: str | None, after: str, error: str | None, report: str
) -> None:
    database = project.database
    key = create_key().key
    expected = database.schema()
    database.migrate(start)
    project.migrate_without_transactions(target, after)
    if error:
        with pytest.raises(DatabaseError, match=error):
            database.migrate(target)
    else:
        database.migrate(target)
        assert database.schema() != expected
    assert report in project.repair()
    if target:  # The rollback can now be repeated.
        database.migrate(target)
        database.migrate()
    assert database.schema() == expected
    assert not [table for table in database.connection.introspection.table_names() if "new__" in table]
    assert api_keys.authenticate(key)
    assert EndpointState.objects.get().enabled


def test_undone_revocations_are_repeated(project: Project) -> None:
    revoked = create_key()
    kept = create_key()

    def create_link(actor: Actor) -> portal_links.Link:
        return portal_links.create_link(actor, tenant_id="acme", permissions=["webhooks:manage"])

    link = create_link(SYSTEM_ACTOR)
    portal_links.revoke_link(SYSTEM_ACTOR, link.row.public_id)
    revoked_at = api_keys.revoke_api_key(SYSTEM_ACTOR, revoked.api_key.public_id).revoked_at
    # The audit entries stay, and the updates are repeated while the table is being rebuilt.
    ApiKey.objects.update(revoked_at=None)
    project.database.migrate("0057")
    revoke = f"UPDATE webhooks_app_apikey SET revoked_at = created_at WHERE id != {kept.api_key.pk}"
    project.migrate_without_transactions(None, 'INSERT INTO "new__webhooks_app_apikey"', revoke)
    later_link = create_link(api_keys.authenticate(revoked.key))
    assert project.repair().count("Revoked") == 2
    assert api_keys.authenticate(revoked.key) is None
    assert ApiKey.objects.get(pk=revoked.api_key.pk).revoked_at == revoked_at
    assert [portal_links.redeem_link(created.token) for created in (link, later_link)] == [None, None]
    assert api_keys.authenticate(kept.key)
    assert project.repair() == "Done.\n"


def lose_state_row(project: Project) -> None:
    """Insert the endpoint's state row while its table is being rebuilt."""
    project.database.migrate("0064")
    project.database.run(f"CREATE TABLE created AS SELECT * FROM {STATES}")
    project.database.run(f"DELETE FROM {STATES}")
    create = f"INSERT INTO {STATES} SELECT * FROM created; DROP TABLE created"
    project.migrate_without_transactions(None, f'INSERT INTO "new__{STATES}"', create)
    assert not EndpointState.objects.exists()


def test_endpoint_without_a_state_row_gets_its_missed_events(project: Project, receiver: Any) -> None:
    def emit_and_deliver() -> None:
        with transaction.atomic(using=ALIAS):
            emit("order.paid", {}, tenant="acme", using=ALIAS)
        inline.run()

    lose_state_row(project)
    emit_and_deliver()
    assert receiver.requests == []
    _, command, _ = project.repair().splitlines()
    endpoints.update(EndpointState.objects.get(enabled=False).endpoint, enabled=True)
    project.run(command)
    inline.run()
    assert len(receiver.requests) == 1
    emit_and_deliver()
    assert len(receiver.requests) == 2


def test_restored_endpoint_must_prove_its_url(project: Project) -> None:
    lose_state_row(project)
    project.repair(proof="challenge")
    assert EndpointState.objects.get(enabled=False).disabled_reason == "unverified"
