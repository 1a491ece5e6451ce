"""Fold the app's migrations into the squashed one: `python -m scripts.fold_migrations`.

An empty migration follows it, because `makemigrations` makes a project's migrations depend on the last
one. Django would reject a database in which they depend on a squashed migration that has grown since.
"""

import os
import subprocess
import sys
from collections.abc import Iterator
from graphlib import TopologicalSorter
from pathlib import Path

import django
from django.db import migrations
from django.db.migrations.loader import MigrationLoader
from django.db.migrations.operations.base import Operation
from django.db.migrations.state import ModelState, ProjectState
from django.db.migrations.utils import resolve_relation
from django.db.migrations.writer import OperationWriter

APP = "webhooks_app"
FOLDER = Path(__file__).resolve().parent.parent / APP / "migrations"
TARGET = FOLDER / "_folded.py"
# PostgreSQL prefers the newer of two indexes with equal costs, so these keep their original order. Separate
# operations create them before those in a model's options, which Django defers.
OLDEST_INDEXES = {"webhooks_delivery_event", "webhooks_delivery_once"}
TEMPLATE = '''"""The squashed migration's contents, written by `python -m scripts.fold_migrations`."""

{imports}

REPLACED = {names!r}

OPERATIONS = [
{operations}
]
'''
EMPTY_TEMPLATE = '''"""Do nothing, so that projects depend on this migration instead of the squashed one."""

from django.db import migrations


class Migration(migrations.Migration):
    dependencies = [("webhooks_app", "{previous}")]
'''


def sort_models(state: ProjectState) -> list[ModelState]:
    """Return the models in an order in which each follows the targets of its foreign keys."""
    targets = {
        key: sorted(
            resolve_relation(field.remote_field.model, *key)
            for field in model.fields.values()
            if field.remote_field
        )
        for key, model in sorted(state.models.items())
    }
    return [state.models[key] for key in TopologicalSorter(targets).static_order()]


def build_operations(model: ModelState) -> Iterator[Operation]:
    """Yield the operations that create a model's table."""
    options = dict(model.options)
    additions = []
    for option, operation in (("indexes", migrations.AddIndex), ("constraints", migrations.AddConstraint)):
        items = options.pop(option)
        additions += [operation(model.name_lower, item) for item in items if item.name in OLDEST_INDEXES]
        if others := [item for item in items if item.name not in OLDEST_INDEXES]:
            options[option] = others
    yield migrations.CreateModel(model.name, list(model.fields.items()), options)
    yield from additions


def main() -> None:
    """Write the current models, and the empty migration unless it is already the last one."""
    os.environ["DJANGO_SETTINGS_MODULE"] = "tests.settings"
    django.setup()
    loader = MigrationLoader(None, replace_migrations=False)
    names = sorted(name for app, name in loader.disk_migrations if app == APP and name[0].isdigit())
    if loader.get_migration(APP, names[-1]).operations:
        (FOLDER / f"{len(names) + 1:04}_after_fold.py").write_text(EMPTY_TEMPLATE.format(previous=names[-1]))
    else:
        names.pop()
    imports = {"from django.db import migrations, models"}
    operations = []
    for model in sort_models(loader.project_state((APP, names[-1]))):
        for operation in build_operations(model):
            text, needed = OperationWriter(operation, indentation=1).serialize()
            operations.append(text)
            imports |= needed
    TARGET.write_text(
        TEMPLATE.format(imports="\n".join(imports), names=names, operations="\n".join(operations))
    )
    for arguments in (("check", "--fix"), ("format",)):
        subprocess.run([sys.executable, "-m", "ruff", *arguments, "--quiet", TARGET], check=True)


if __name__ == "__main__":
    main()
