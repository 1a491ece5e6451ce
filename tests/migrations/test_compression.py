"""The migrations to compressed bodies and to one index of event IDs."""

import threading
import time
from contextlib import contextmanager
from importlib import import_module

import psycopg
import pytest
from django.core.management import CommandError

from tests.migrations.rows import insert

pytestmark = pytest.mark.pg

BEFORE = "0069"
EVENTS = "webhooks_app_event"
SWEEP = """INSERT INTO webhooks_app_pipelinelock (name, value) SELECT unnest(%s::text[]), %s
ON CONFLICT (name) DO UPDATE SET value = excluded.value"""
OLD_WORKER = ["tick"]
NEW_WORKER = ["tick", "tick:decoding"]


@contextmanager
def sweeping(database, names):
    """Record sweeps as a worker does, but every second."""
    stopping = threading.Event()
    with psycopg.connect(database.url, autocommit=True) as session:

        def sweep():
            session.execute(SWEEP, [names, int(time.time())])

        def run():
            while not stopping.wait(1):
                sweep()

        sweep()
        thread = threading.Thread(target=run)
        thread.start()
        try:
            yield
        finally:
            stopping.set()
            thread.join()


def test_migrate_stops_while_an_old_worker_runs(postgres, monkeypatch):
    postgres.migrate(BEFORE)
    applied = postgres.list_applied()
    with sweeping(postgres, OLD_WORKER), pytest.raises(CommandError, match=r"0\.15\.0 or earlier"):
        postgres.migrate()
    assert postgres.list_applied() == applied

    migration = import_module("webhooks_app.migrations.0070_compressed_bodies")
    monkeypatch.setattr(migration, "MAX_SWEEP_AGE_SECONDS", 3)
    postgres.migrate()
    assert postgres.list_applied() > applied


def test_migrate_runs_beside_a_worker_that_decodes_bodies(postgres):
    postgres.migrate(BEFORE)
    applied = postgres.list_applied()
    with sweeping(postgres, NEW_WORKER):
        postgres.migrate()
    assert postgres.list_applied() > applied


def test_migrate_does_not_wait_for_a_sweep_from_a_wrong_clock(postgres, monkeypatch):
    postgres.migrate(BEFORE)
    applied = postgres.list_applied()
    postgres.run(SWEEP, [OLD_WORKER, int(time.time()) + 86_400])
    monkeypatch.setattr(time, "sleep", lambda seconds: pytest.fail("migrate waits"))
    postgres.migrate()
    assert postgres.list_applied() > applied


def list_id_indexes(database):
    query = f"SELECT indexname FROM pg_indexes WHERE tablename = '{EVENTS}' AND indexdef ~ '\\(public_id'"
    return sorted(name for (name,) in database.run(query))


def test_one_index_keeps_ids_unique_without_a_rewrite(postgres):
    postgres.migrate(BEFORE)
    schema = postgres.schema()
    postgres.run(insert(EVENTS, 1))
    find_file = f"SELECT pg_relation_filenode('{EVENTS}')"
    file = postgres.run(find_file)
    postgres.migrate()
    assert list_id_indexes(postgres) == ["webhooks_event_id"]
    assert postgres.run(find_file) == file
    postgres.run(f"CREATE TABLE copy AS SELECT * FROM {EVENTS}; UPDATE copy SET id = id + 1")
    repeat = f"INSERT INTO {EVENTS} SELECT * FROM copy ON CONFLICT (public_id) DO NOTHING RETURNING id"
    assert postgres.run(repeat) == []
    postgres.migrate(BEFORE)
    assert postgres.schema() == schema


@pytest.mark.parametrize(("start", "end"), [(BEFORE, None), (None, BEFORE)])
def test_foreign_key_of_a_project_keeps_its_index(postgres, start, end):
    postgres.migrate(start)
    postgres.run(f"CREATE TABLE note (event_id varchar(64) REFERENCES {EVENTS} (public_id))")
    postgres.migrate(end)
    assert {"webhooks_event_id", f"{EVENTS}_public_id_key"} <= set(list_id_indexes(postgres))
