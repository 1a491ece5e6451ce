"""Stop a rollback that would lose configuration. `_in_use` defines what counts as a loss."""

import os
from collections.abc import Iterable, Sequence
from typing import Any, Final

from django.core.management import CommandError
from django.db import connections
from django.db.migrations import AddField, Migration

from ._in_use import APP_LABEL, Tables, Use, find_column_uses, find_migration_uses

DISCARD_VARIABLE: Final = "WEBHOOKS_DISCARD_ON_ROLLBACK"
MAX_LISTED_IDS: Final = 20


def check_plan(plan: Sequence[tuple[Migration, bool]], apps: Any, alias: str) -> None:
    """Raise CommandError if any step of a migration plan would lose something. Runs before the first step."""
    tables = Tables(apps, connections[alias])
    _stop_if_used(
        alias,
        (
            use
            for migration, is_backwards in plan
            if is_backwards and migration.app_label == APP_LABEL
            for use in find_migration_uses(tables, migration)
        ),
    )


def check_column(apps: Any, connection: Any, operation: AddField) -> None:
    """Raise CommandError if the column that an operation added holds configuration."""
    _stop_if_used(connection.alias, find_column_uses(Tables(apps, connection), operation))


def _stop_if_used(alias: str, uses: Iterable[Use]) -> None:
    if os.environ.get(DISCARD_VARIABLE) == "1":
        return
    if lines := [_describe(use) for use in uses if use.ids]:
        raise CommandError(
            "\n".join(
                [
                    f"Cannot roll back {APP_LABEL} in the database {alias!r}, because these would be lost or "
                    "would stop working:",
                    *lines,
                    "Change or delete them and run the command again. To roll back anyway, set the environment "
                    f"variable {DISCARD_VARIABLE}=1.",
                ]
            )
        )


def _describe(use: Use) -> str:
    ids = sorted(set(use.ids))
    remainder = f" and {len(ids) - MAX_LISTED_IDS} more" if len(ids) > MAX_LISTED_IDS else ""
    return f"- {use.description}: {', '.join(ids[:MAX_LISTED_IDS])}{remainder}"
