"""Migration operations that do not block other sessions on PostgreSQL, and that can be run again after a crash.

PostgreSQL builds a concurrent index outside a transaction, so a migration that uses these is not atomic. Django's
own operations (`django.contrib.postgres.operations`) cannot be imported without a PostgreSQL driver.

SQLite makes many changes by copying a table and replacing it. Each such change is one transaction, which blocks
other writers until it ends.

Every operation asks the database routers before it looks at the database. Under `sqlmigrate` it does not look at
the database at all, so that the output is the same before and after migrating.
"""

import itertools
import logging
import time
from contextlib import nullcontext

from django.db import OperationalError, migrations, router, transaction
from django.db.backends.base.schema import BaseDatabaseSchemaEditor
from django.db.migrations.recorder import MigrationRecorder
from django.db.migrations.state import ProjectState
from django.db.models import Index, Model

from webhooks_app.db.drivers import sqlstate

LOCK_NOT_AVAILABLE = "55P03"
TRIES_PER_WARNING = 10
logger = logging.getLogger("webhooks_app.migrations")


def _read_milliseconds(connection, setting):
    with connection.cursor() as cursor:
        cursor.execute("SELECT setting FROM pg_settings WHERE name = %s", [setting])
        return int(cursor.fetchone()[0])


def _run_deferred_sql(schema_editor: BaseDatabaseSchemaEditor) -> None:
    """Create the foreign keys and indexes that Django defers to the end of the migration."""
    while schema_editor.deferred_sql:
        schema_editor.execute(schema_editor.deferred_sql.pop(0), None)


def briefly(schema_editor, tables, change):
    """Call `change`, which needs exclusive locks on `tables`, with a short lock timeout until it succeeds.

    Each try is one transaction, so that the timeout also holds behind a transaction pooler. On SQLite,
    there is one try, and its transaction keeps an interruption or another writer out of a table's rebuild.
    """
    connection = schema_editor.connection
    if connection.vendor == "sqlite" and not schema_editor.collect_sql:
        with transaction.atomic(using=connection.alias):
            change()
            _run_deferred_sql(schema_editor)
        return
    if connection.vendor != "postgresql" or connection.in_atomic_block or schema_editor.collect_sql:
        change()
        return
    names = ", ".join(map(schema_editor.quote_name, tables))
    # Under REPEATABLE READ, a query in the transaction would keep its snapshot while the lock is awaited.
    deadlock_timeout = _read_milliseconds(connection, "deadlock_timeout")
    statement_timeout = _read_milliseconds(connection, "statement_timeout")
    for tries in itertools.count(1):
        try:
            with transaction.atomic(using=connection.alias), connection.cursor() as cursor:
                # PostgreSQL cancels autovacuum only for a session that has waited for `deadlock_timeout`.
                # Waiting that long is harmless in this mode, which blocks neither reads nor writes.
                cursor.execute(f"SET LOCAL lock_timeout = {deadlock_timeout + 1000}")
                cursor.execute("SET LOCAL statement_timeout = 0")
                cursor.execute(f"LOCK TABLE {names} IN SHARE UPDATE EXCLUSIVE MODE")
                cursor.execute(f"SET LOCAL statement_timeout = {statement_timeout}")
                cursor.execute("SET LOCAL lock_timeout = '200ms'")
                change()
            return
        except OperationalError as error:
            if sqlstate(error) != LOCK_NOT_AVAILABLE:
                raise
        if tries % TRIES_PER_WARNING == 0:
            logger.warning("The migration is waiting for a long transaction to end. See pg_stat_activity.")
        time.sleep(1)


def _list_locked_tables(model, fields):
    """Return the tables that adding or dropping columns locks. A foreign key also locks its target."""
    targets = [field.related_model for field in fields if field.is_relation and field.db_constraint]
    return sorted({locked._meta.db_table for locked in (model, *targets)})


def routed_tables(apps, schema_editor):
    """Return the names of the app's tables that the routers allow in the database being migrated."""
    models = apps.get_app_config("webhooks_app").get_models()
    alias = schema_editor.connection.alias
    return {model._meta.db_table for model in models if router.allow_migrate_model(alias, model)}


def _build(schema_editor, model, index):
    """Build an index unless it exists. An invalid index left by an interrupted run is replaced."""
    options, name = _options(schema_editor), schema_editor.quote_name(index.name)
    if options and not schema_editor.collect_sql:
        with schema_editor.connection.cursor() as cursor:
            cursor.execute("SELECT 1 FROM pg_index WHERE indisvalid AND indexrelid = to_regclass(%s)", [name])
            if cursor.fetchone():
                return
        schema_editor.execute(f"DROP INDEX CONCURRENTLY IF EXISTS {name}")
    if not _has_sqlite_index(schema_editor, index):
        schema_editor.add_index(model, index, **options)


def _drop(schema_editor: BaseDatabaseSchemaEditor, model: type[Model], index: Index) -> None:
    """Drop an index if it exists. Django's statement for PostgreSQL has that condition."""
    if _has_sqlite_index(schema_editor, index) is not False:
        schema_editor.remove_index(model, index, **_options(schema_editor))


def _has_sqlite_index(schema_editor: BaseDatabaseSchemaEditor, index: Index) -> bool | None:
    """Return whether an index exists, or None for another database and under `sqlmigrate`."""
    if schema_editor.connection.vendor != "sqlite" or schema_editor.collect_sql:
        return None
    with schema_editor.connection.cursor() as cursor:
        cursor.execute("SELECT 1 FROM sqlite_master WHERE type = 'index' AND name = %s", [index.name])
        return cursor.fetchone() is not None


def _options(schema_editor):
    return {"concurrently": True} if schema_editor.connection.vendor == "postgresql" else {}


def has_column(schema_editor, model, name):
    """Return whether an interrupted run has already added a column."""
    if schema_editor.collect_sql:
        return False
    with schema_editor.connection.cursor() as cursor:
        table = schema_editor.connection.introspection.get_table_description(cursor, model._meta.db_table)
    return name in {each.name for each in table}


class AtomicMigration(migrations.Migration):
    """A migration that cannot run twice, and is therefore recorded in the transaction that runs it.

    Django records a migration after the commit if it is reversed, or if it has deferred statements.
    """

    def apply(
        self, project_state: ProjectState, schema_editor: BaseDatabaseSchemaEditor, collect_sql: bool = False
    ) -> ProjectState:
        state = super().apply(project_state, schema_editor, collect_sql)
        _run_deferred_sql(schema_editor)
        return state

    def unapply(
        self, project_state: ProjectState, schema_editor: BaseDatabaseSchemaEditor, collect_sql: bool = False
    ) -> ProjectState:
        state = super().unapply(project_state, schema_editor, collect_sql)
        if not collect_sql:
            recorder = MigrationRecorder(schema_editor.connection)
            for app_label, name in [*self.replaces, (self.app_label, self.name)]:
                recorder.record_unapplied(app_label, name)
        return state


class RunDDL(migrations.RunPython):
    """Run a function whose changes all go through `schema_editor.execute()`, so that `sqlmigrate` prints them."""

    reduces_to_sql = True

    def describe(self):
        return "Change table settings"


class CreateModel(migrations.CreateModel):
    """Create or drop a table unless an interrupted run has done so. Add its indexes afterwards with `AddIndex`."""

    def database_forwards(self, app_label, schema_editor, from_state, to_state):
        model, connection = to_state.apps.get_model(app_label, self.name), schema_editor.connection
        if not self.allow_migrate_model(connection.alias, model):
            return
        if not schema_editor.collect_sql and model._meta.db_table in connection.introspection.table_names():
            return
        with nullcontext() if schema_editor.collect_sql else transaction.atomic(using=connection.alias):
            super().database_forwards(app_label, schema_editor, from_state, to_state)
            _run_deferred_sql(schema_editor)

    def database_backwards(self, app_label, schema_editor, from_state, to_state):
        model = from_state.apps.get_model(app_label, self.name)
        connection = schema_editor.connection
        if not self.allow_migrate_model(connection.alias, model):
            return
        if schema_editor.collect_sql or model._meta.db_table in connection.introspection.table_names():
            tables = _list_locked_tables(model, model._meta.fields)
            briefly(schema_editor, tables, lambda: schema_editor.delete_model(model))


class AddField(migrations.AddField):
    """Add or drop a column unless an interrupted run has done so."""

    def database_forwards(self, app_label, schema_editor, from_state, to_state):
        model = to_state.apps.get_model(app_label, self.model_name)
        if not self.allow_migrate_model(schema_editor.connection.alias, model):
            return
        field = model._meta.get_field(self.name)
        if not has_column(schema_editor, model, field.column):
            forwards = super().database_forwards
            tables = _list_locked_tables(model, [field])
            briefly(schema_editor, tables, lambda: forwards(app_label, schema_editor, from_state, to_state))

    def database_backwards(self, app_label, schema_editor, from_state, to_state):
        model = from_state.apps.get_model(app_label, self.model_name)
        connection = schema_editor.connection
        if not self.allow_migrate_model(connection.alias, model):
            return
        field = model._meta.get_field(self.name)
        if schema_editor.collect_sql or has_column(schema_editor, model, field.column):
            tables = _list_locked_tables(model, [field])
            briefly(schema_editor, tables, lambda: schema_editor.remove_field(model, field))


class RemoveField(migrations.RemoveField):
    """Drop a column if it exists. Reversing the migration adds it again, without its values."""

    def database_forwards(self, app_label, schema_editor, from_state, to_state):
        self._invert(app_label, from_state).database_backwards(app_label, schema_editor, from_state, to_state)

    def database_backwards(self, app_label, schema_editor, from_state, to_state):
        self._invert(app_label, to_state).database_forwards(app_label, schema_editor, from_state, to_state)

    def _invert(self, app_label: str, state: ProjectState) -> AddField:
        field = state.models[app_label, self.model_name_lower].fields[self.name]
        return AddField(self.model_name, self.name, field)


class AlterField(migrations.AlterField):
    """Alter a column without rewriting rows on PostgreSQL. Reversing the migration leaves the column as it is."""

    def database_forwards(self, app_label, schema_editor, from_state, to_state):
        model = to_state.apps.get_model(app_label, self.model_name)
        if self.allow_migrate_model(schema_editor.connection.alias, model):
            forwards = super().database_forwards
            tables = [model._meta.db_table]
            briefly(schema_editor, tables, lambda: forwards(app_label, schema_editor, from_state, to_state))

    def database_backwards(self, app_label, schema_editor, from_state, to_state):
        pass


class UnlimitText(AlterField):
    """Remove the length limit of a text column. Restoring the limit would rewrite the table."""


class AddIndex(migrations.AddIndex):
    """Add an index, concurrently on PostgreSQL."""

    def database_forwards(self, app_label, schema_editor, from_state, to_state):
        model = to_state.apps.get_model(app_label, self.model_name)
        if self.allow_migrate_model(schema_editor.connection.alias, model):
            _build(schema_editor, model, self.index)

    def database_backwards(self, app_label, schema_editor, from_state, to_state):
        model = from_state.apps.get_model(app_label, self.model_name)
        if self.allow_migrate_model(schema_editor.connection.alias, model):
            _drop(schema_editor, model, self.index)


class RemoveIndex(migrations.RemoveIndex):
    """Remove an index, concurrently on PostgreSQL."""

    def database_forwards(self, app_label, schema_editor, from_state, to_state):
        model = from_state.apps.get_model(app_label, self.model_name)
        if self.allow_migrate_model(schema_editor.connection.alias, model):
            index = from_state.models[app_label, self.model_name_lower].get_index_by_name(self.name)
            _drop(schema_editor, model, index)

    def database_backwards(self, app_label, schema_editor, from_state, to_state):
        model = to_state.apps.get_model(app_label, self.model_name)
        if self.allow_migrate_model(schema_editor.connection.alias, model):
            index = to_state.models[app_label, self.model_name_lower].get_index_by_name(self.name)
            _build(schema_editor, model, index)
