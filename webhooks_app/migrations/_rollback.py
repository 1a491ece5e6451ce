"""Stop a rollback that would discard data without a warning."""

import os
from collections.abc import Sequence
from typing import Final

from django.core.management import CommandError
from django.db import connections
from django.db.migrations import Migration

from ..models import Job, ListenerCall

APP_LABEL: Final = "webhooks_app"
DISCARD_VARIABLE: Final = "WEBHOOKS_DISCARD_ON_ROLLBACK"
# Update both when the next version starts. A test compares them with the record of the releases.
PREVIOUS_RELEASE: Final = "0.14.0"
LAST_RELEASED_MIGRATION: Final = "0057"
_LISTENER_CALLS_MIGRATION: Final = "0061_listener_calls"


def check_plan(plan: Sequence[tuple[Migration, bool]], alias: str) -> None:
    """Raise CommandError if a plan goes back too far, or loses waiting work. Runs before the first step."""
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
    drops_calls = any(migration.name == _LISTENER_CALLS_MIGRATION for migration in reversed_migrations)
    if drops_calls and (work := _describe_unfinished_work(alias)):
        raise CommandError(
            f"Cannot roll back {APP_LABEL} in the database {alias!r}, because {work}. Nothing was changed. Run "
            f"a worker until it has finished, or set the environment variable {DISCARD_VARIABLE}=1 to roll "
            "back anyway."
        )


def _describe_unfinished_work(alias: str) -> str | None:
    """Describe work that 0.14.0 cannot finish, if there is any."""
    # An outbox database may lack the table, and an interrupted rollback may have dropped it.
    if ListenerCall._meta.db_table not in connections[alias].introspection.table_names():
        return None
    if ListenerCall.objects.using(alias).exists():
        return "the waiting calls of on_event listeners would be lost"
    jobs = Job.objects.using(alias).filter(state__in=[Job.State.QUEUED, Job.State.RUNNING])
    if job_id := jobs.filter(params__by_emission=True).values_list("public_id", flat=True).first():
        return f"the unfinished job {job_id} would skip backdated events"
    return None


def _is_released(migration: Migration) -> bool:
    # The name of a squashed migration does not start with a number.
    first_name = migration.replaces[0][1] if migration.replaces else migration.name
    return first_name[:4] <= LAST_RELEASED_MIGRATION
