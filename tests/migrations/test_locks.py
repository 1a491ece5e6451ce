"""On PostgreSQL, migrations after the first do not block other sessions, regardless of table size."""

import re

import pytest

from tests.support.databases import Database, migrations

from .statements import collected, harmful

# Empty tables may be locked.
FIRST = 1
DROPPED = re.compile("DROP (TABLE|INDEX|CONSTRAINT)")
# These lock only the rows of canceled events, the jobs of one kind, and one mark.
LOCKS_FEW_ROWS = re.compile(
    r'UPDATE \S+ SET "expires_at" = \S+ WHERE \S+"cancelled_at" IS NOT NULL'
    r'|DELETE FROM "webhooks_app_job" WHERE \S+"kind" = %s'
    r'|DELETE FROM "webhooks_app_pipelinelock" WHERE \S+"name" = %s'
)
EVENT = 'ALTER TABLE "webhooks_app_event"'


@pytest.mark.pg
def test_later_migrations_do_not_block(postgres: Database):
    names = migrations()
    postgres.migrate(names[FIRST - 1])
    for name in names[FIRST:]:
        with collected(postgres.connection) as statements:
            postgres.migrate(name)
        assert len(statements) > 3
        assert harmful(statements) == [], name


@pytest.mark.pg
def test_reversing_does_not_block_except_to_drop_objects(postgres: Database):
    names = migrations()
    postgres.migrate()
    for name in reversed(names[FIRST - 1 : -1]):
        with collected(postgres.connection) as statements:
            postgres.migrate(name)
        # Dropping a table, an index or a constraint changes only the catalog.
        others = [each for each in harmful(statements) if not DROPPED.search(each)]
        assert [each for each in others if not LOCKS_FEW_ROWS.fullmatch(each)] == [], name


@pytest.mark.parametrize(
    "statement",
    [
        'CREATE INDEX "i" ON "webhooks_app_event" ("id")',
        'CREATE UNIQUE INDEX "i" ON "webhooks_app_event" ("id")',
        'DROP INDEX IF EXISTS "i"',
        f'{EVENT} ADD COLUMN "at" timestamp with time zone DEFAULT now() NOT NULL',
        f'{EVENT} ADD COLUMN "n" uuid DEFAULT gen_random_uuid() NOT NULL',
        f'{EVENT} ADD COLUMN "n" integer NOT NULL UNIQUE',
        f'{EVENT} ADD COLUMN "n" integer DEFAULT 0 NOT NULL CHECK ("n" >= 0)',
        f'{EVENT} ADD COLUMN "n" bigint DEFAULT 0 NOT NULL; ALTER TABLE x ALTER y TYPE z',
        f'{EVENT} ALTER COLUMN "n" SET NOT NULL',
        f'{EVENT} ALTER COLUMN "n" TYPE bigint USING "n"::bigint',
        f'{EVENT} ALTER COLUMN "n" DROP DEFAULT',
        f'{EVENT} ALTER COLUMN "n" SET STATISTICS 0, ALTER COLUMN "n" TYPE bigint',
        f'{EVENT} ADD CONSTRAINT "c" CHECK ("n" > 0)',
        f'{EVENT} ADD CONSTRAINT "f" FOREIGN KEY ("n") REFERENCES "x" ("id")',
        'UPDATE "webhooks_app_event" SET "n" = 1',
        'VACUUM FULL "webhooks_app_event"',
    ],
)
def test_blocking_statements_are_detected(statement: str):
    assert harmful(["SELECT 1", statement]) == [statement]


@pytest.mark.parametrize(
    "statement",
    [
        f'{EVENT} ADD COLUMN "n" bigint NULL',
        'ALTER TABLE "webhooks_app_endpointstate" ADD COLUMN "n" integer DEFAULT 0 NOT NULL CHECK ("n" >= 0)',
        f"{EVENT} ADD COLUMN \"t\" varchar(8) DEFAULT 'none' NOT NULL",
        f'{EVENT} ADD COLUMN "d" numeric(10, 2) DEFAULT 0.5 NOT NULL',
        'CREATE INDEX CONCURRENTLY "i" ON "webhooks_app_event" ("id") WHERE "n" IS NULL',
        'DROP INDEX CONCURRENTLY IF EXISTS "i"',
        f'{EVENT} ADD CONSTRAINT "c" CHECK ("n" > 0) NOT VALID',
        f'{EVENT} ALTER COLUMN "n" SET STATISTICS 0, ALTER COLUMN "m" SET STATISTICS -1',
        'INSERT INTO "django_migrations" ("app") VALUES (%s)',
    ],
)
def test_nonblocking_statements_are_allowed(statement: str):
    assert harmful([statement]) == []


def test_new_tables_may_be_locked():
    created = [
        'CREATE TABLE "new" ("id" bigint)',
        'CREATE INDEX "i" ON "new" ("id")',
        'ALTER TABLE "new" ADD x y',
    ]
    assert harmful(created) == []
    assert harmful(created[1:]) == created[1:]
