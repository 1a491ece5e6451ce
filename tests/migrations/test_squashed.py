"""The squashed migration and the migrations that it replaces are interchangeable."""

import re
from typing import Any

import pytest
from django.core.management import call_command
from django.db.migrations.autodetector import MigrationAutodetector
from django.db.migrations.loader import MigrationLoader

from tests.migrations.rows import ROWS, VENDORS, insert, without_defaults
from tests.support.databases import ALIAS, APP, SQUASHED, Database, migrations
from webhooks_app import __version__
from webhooks_app.migrations._folded import REPLACED

LAST_REPLACED = REPLACED[-1]
IN_SCHEMA = "relnamespace = 'public'::regnamespace AND relname LIKE 'webhooks%'"
POSTGRESQL_CATALOG = [
    f"SELECT relname, relkind, ARRAY(SELECT unnest(reloptions) ORDER BY 1) FROM pg_class WHERE {IN_SCHEMA}",
    f"""SELECT relname, attname, format_type(atttypid, atttypmod), attnotnull, attidentity, attstorage,
    attstattarget, attcollation, pg_get_expr(adbin, adrelid) FROM pg_attribute
    JOIN pg_class ON pg_class.oid = attrelid LEFT JOIN pg_attrdef ON (adrelid, adnum) = (attrelid, attnum)
    WHERE {IN_SCHEMA} AND attnum > 0 AND NOT attisdropped""",
    f"SELECT pg_get_indexdef(oid) FROM pg_class WHERE {IN_SCHEMA} AND relkind = 'i'",
    f"""SELECT relname, conname, pg_get_constraintdef(pg_constraint.oid) FROM pg_constraint
    JOIN pg_class ON pg_class.oid = conrelid WHERE {IN_SCHEMA}""",
    "SELECT pg_get_statisticsobjdef(oid) FROM pg_statistic_ext",
]


@pytest.fixture(params=VENDORS)
def database(request: pytest.FixtureRequest) -> Any:
    return request.getfixturevalue(request.param)


def read_catalog(database: Database) -> set[str]:
    """Return every definition in the database, except for the order of the columns."""
    if database.connection.vendor == "postgresql":
        return {repr(row) for query in POSTGRESQL_CATALOG for row in database.run(query)}
    rows = database.run(
        "SELECT name, sql FROM sqlite_master WHERE tbl_name LIKE 'webhooks%' AND sql NOT NULL"
    )
    return {
        f"{name}: {part}"
        for name, sql in rows
        for part in (
            re.split(r', (?="|CONSTRAINT)', sql[:-1].partition(" (")[2]) if "TABLE" in sql else [sql]
        )
    }


def test_both_paths_give_the_same_schema(database: Database):
    database.migrate(SQUASHED)
    squashed = read_catalog(database)
    recorded = database.list_applied()
    database.migrate("zero")
    assert read_catalog(database) == database.list_applied() == set()
    assert list(database.walk(LAST_REPLACED)) == REPLACED
    assert read_catalog(database) == squashed
    assert database.list_applied() == recorded
    assert len(squashed) > 300


def test_both_paths_give_the_same_models():
    loader = MigrationLoader(None, replace_migrations=False)
    assert loader.get_migration(APP, SQUASHED).replaces == [
        (APP, name) for name in migrations()[: len(REPLACED)]
    ]
    states = [loader.project_state((APP, name)) for name in (SQUASHED, LAST_REPLACED)]
    assert MigrationAutodetector(*states).changes(loader.graph) == {}


def test_new_database_uses_the_squashed_migration(sqlite: Database, capsys: pytest.CaptureFixture[str]):
    call_command("migrate", APP, database=ALIAS, plan=True)
    assert re.findall(rf"{APP}\.(\w+)", capsys.readouterr().out) == [SQUASHED, *migrations()[len(REPLACED) :]]


def test_migrations_of_a_project_do_not_come_to_depend_on_the_squashed_migration():
    assert MigrationLoader(None).graph.leaf_nodes(APP) == [(APP, migrations()[-1])]


def test_release_has_folded_its_migrations():
    assert __version__.endswith(".dev0") or migrations()[:-1] == REPLACED


@pytest.mark.parametrize("release", ["0007", "0024", "0038", "0057"])
def test_squashed_database_rolls_back_to_a_release_and_upgrades_again(database: Database, release: str):
    database.migrate(release)
    expected = without_defaults(database.schema()), database.list_applied() - {SQUASHED}
    database.run("DELETE FROM django_migrations")
    for table in database.schema():
        database.run(f"DROP TABLE {table} {'CASCADE' if database.connection.vendor == 'postgresql' else ''}")
    database.migrate()
    latest = database.schema()
    for table in ROWS:
        database.run(insert(table, 1))
    database.migrate(release)
    assert (without_defaults(database.schema()), database.list_applied() - {SQUASHED}) == expected
    database.migrate()
    assert database.schema() == latest
    assert all(database.run(f"SELECT count(*) FROM {table}") == [(1,)] for table in ROWS)


def test_interrupted_squashed_migration_leaves_nothing(database: Database):
    def interrupt(execute: Any, sql: str, *arguments: Any) -> Any:
        if sql.startswith('INSERT INTO "django_migrations"') and LAST_REPLACED in arguments[0]:
            raise KeyboardInterrupt
        return execute(sql, *arguments)

    with database.connection.execute_wrapper(interrupt), pytest.raises(KeyboardInterrupt):
        database.migrate()
    assert read_catalog(database) == database.list_applied() == set()
