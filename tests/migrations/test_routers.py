"""Every migration respects the project's database routers, and `sqlmigrate` prints its SQL."""

from io import StringIO
from typing import Any

import pytest
from django.core.management import call_command

from tests.support.databases import ALIAS, APP, Database, migrations

from .statements import collected

pytestmark = pytest.mark.once


@pytest.fixture(params=["postgres", "sqlite"])
def database(request: pytest.FixtureRequest) -> Database:
    return request.getfixturevalue(request.param)


class ExcludeApp:
    def allow_migrate(self, db: str, app_label: str, **hints: Any) -> bool:
        return app_label != APP


class OutboxOnly:
    def allow_migrate(self, db: str, app_label: str, model_name: str | None = None, **hints: Any) -> Any:
        return model_name and model_name in {"outboxentry", "ownersequence"}


def sqlmigrate(name: str, **options: Any) -> str:
    return call_command("sqlmigrate", APP, name, database=ALIAS, stdout=StringIO(), **options)


def test_excluded_database_is_not_touched(database: Database, settings: Any):
    settings.DATABASE_ROUTERS = [ExcludeApp()]
    with collected(database.connection) as statements:
        database.migrate()
        assert database.schema() == {}
        database.migrate("zero")
    assert [each for each in statements if "webhooks_" in each] == []
    assert "ALTER" not in sqlmigrate("0014")


def test_router_can_allow_single_models(database: Database, settings: Any):
    settings.DATABASE_ROUTERS = [OutboxOnly()]
    database.migrate()
    assert set(database.schema()) == {f"{APP}_outboxentry", f"{APP}_ownersequence"}


def test_sqlmigrate_prints_the_same_before_and_after_migrating(database: Database):
    before = {name[:4]: sqlmigrate(name) for name in migrations()}
    assert database.schema() == {}
    assert 'CREATE TABLE "webhooks_app_statistic"' in before["0011"]
    assert 'ADD COLUMN "traceparent"' in before["0014"]
    assert "CREATE INDEX" in before["0016"]
    database.migrate()
    assert {name[:4]: sqlmigrate(name) for name in migrations()} == before
    assert 'DROP COLUMN "traceparent"' in sqlmigrate("0014", backwards=True)


def test_sqlmigrate_output_builds_the_same_schema(postgres: Database):
    postgres.migrate()
    storage = (
        "SELECT relname, reloptions FROM pg_class WHERE reloptions IS NOT NULL AND relkind = 'r' ORDER BY 1"
    )
    expected = postgres.schema(), postgres.run(storage)
    script = "\n".join(sqlmigrate(name) for name in migrations())
    postgres.run("DROP SCHEMA public CASCADE; CREATE SCHEMA public")
    for statement in script.split(";\n"):
        postgres.run(statement)
    assert (postgres.schema(), postgres.run(storage)) == expected
