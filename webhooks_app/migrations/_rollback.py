"""Stop a rollback that would discard data without a warning."""

import os
from collections.abc import Sequence
from typing import Final

from django.core.management import CommandError
from django.db.migrations import Migration

APP_LABEL: Final = "webhooks_app"
DISCARD_VARIABLE: Final = "WEBHOOKS_DISCARD_ON_ROLLBACK"
# Update both when the next version starts. A test compares them with the record of the releases.
PREVIOUS_RELEASE: Final = "0.15.1"
LAST_RELEASED_MIGRATION: Final = "0069"


def check_plan(plan: Sequence[tuple[Migration, bool]], alias: str) -> None:
    """Raise CommandError if a plan goes back too far. Runs before the first step."""
    if os.environ.get(DISCARD_VARIABLE) == "1":
        return
    reversed_migrations = [
        migration for migration, is_backwards in plan if is_backwards and migration.app_label == APP_LABEL
    ]
    if any(_is_released(migration) for migration in reversed_migrations):
        raise CommandError(
            f"Cannot roll back {APP_LABEL} in the database {alias!r} beyond migration {LAST_RELEASED_MIGRATION}, "
            f"the last one of release {PREVIOUS_RELEASE}. Nothing was changed. A deeper rollback discards data, "
            "such as the filters of endpoints, which then receive more than they asked for. Restore a backup "
            f"instead, or set the environment variable {DISCARD_VARIABLE}=1 to roll back anyway."
        )


def _is_released(migration: Migration) -> bool:
    # The name of a squashed migration does not start with a number.
    first_name = migration.replaces[0][1] if migration.replaces else migration.name
    return first_name[:4] <= LAST_RELEASED_MIGRATION
