"""Create the schema in one step, in a database that has none of the app's migrations.

Each release folds its migrations into this one, which keeps the name that databases have recorded. The name starts
with a letter so that `migrate webhooks_app 0001` and `0038` remain unambiguous, and so that this migration sorts
after the ones that it replaces (see `Migration.mutate_state`).
"""

from importlib import import_module

from django.db import migrations, router

from ._concurrently import AtomicMigration, RunDDL
from ._folded import OPERATIONS, REPLACED

POSTGRESQL_STEPS = [
    ("0002_storage", "tune"),
    ("0008_alarms_and_indexes", "leave_room"),
    ("0010_no_samples_of_payloads", "take_no_samples"),
    ("0031_search_keys", "create_statistics"),
    ("0037_outbox_toast", "add_padding"),
    ("0038_search_suffixes", "create_statistics"),
]


def finish_tables(apps, schema_editor):
    """Create the deferred indexes and constraints, then apply the settings that models cannot express."""
    while schema_editor.deferred_sql:
        schema_editor.execute(schema_editor.deferred_sql.pop(0), None)
    for module, function in POSTGRESQL_STEPS:
        getattr(import_module(f"{__package__}.{module}"), function)(apps, schema_editor)
    for name, _, _ in import_module(f"{__package__}.0037_outbox_toast")._find_like_indexes(
        apps, schema_editor
    ):
        schema_editor.execute(f"DROP INDEX {name}")


class RunTableDDL(RunDDL):
    """Run DDL that follows no relations, without first building every model of the project again."""

    def database_forwards(self, app_label, schema_editor, from_state, to_state):
        if router.allow_migrate(schema_editor.connection.alias, app_label):
            self.code(from_state.apps, schema_editor)


class Migration(AtomicMigration):
    replaces = [("webhooks_app", name) for name in REPLACED]

    initial = True

    dependencies = []

    operations = [*OPERATIONS, RunTableDDL(finish_tables, migrations.RunPython.noop)]

    def mutate_state(self, project_state, preserve=True):
        """Leave the state unchanged if the replaced migrations have already built it.

        To roll back to a replaced migration, Django loads both this migration and the ones that it replaces.
        """
        if (self.app_label, "endpoint") in project_state.models:
            return project_state.clone() if preserve else project_state
        return super().mutate_state(project_state, preserve)
