"""Stop a rollback that would discard data without a warning."""

import os
from collections.abc import Sequence
from contextlib import suppress
from typing import Final

from django.core.management import CommandError
from django.db import router
from django.db.migrations import Migration
from django.db.models import Q
from django.utils import timezone

from ..core.filters.conditions import list_paths, parse_filter
from ..core.validation import InvalidValue
from ..models import Endpoint, EndpointSecret

APP_LABEL: Final = "webhooks_app"
DISCARD_VARIABLE: Final = "WEBHOOKS_DISCARD_ON_ROLLBACK"
# Update both when the next version starts. A test compares them with the record of the releases.
PREVIOUS_RELEASE: Final = "0.15.1"
LAST_RELEASED_MIGRATION: Final = "0069"
_FIRST_UNRELEASED_MIGRATION: Final = "0070_compressed_bodies"


def check_plan(plan: Sequence[tuple[Migration, bool]], alias: str) -> None:
    """Raise CommandError if a plan goes back too far, or would stop an endpoint. Runs before the first step."""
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
    is_rollback = any(migration.name == _FIRST_UNRELEASED_MIGRATION for migration in reversed_migrations)
    if is_rollback and (public_ids := _list_unusable_endpoints(alias)):
        raise CommandError(
            f"Release {PREVIOUS_RELEASE} would send nothing to endpoints that sign with v2a or filter by context, "
            f"such as {', '.join(public_ids[:10])}. Nothing was changed. Change these endpoints first, or set the "
            f"environment variable {DISCARD_VARIABLE}=1 to roll back anyway."
        )


def _list_unusable_endpoints(alias: str) -> list[str]:
    """Return the IDs of the endpoints with options that the previous release rejects."""
    if not router.allow_migrate_model(alias, Endpoint):
        return []
    endpoints = Endpoint.objects.using(alias).filter(deleted_at=None)
    keys = EndpointSecret.objects.using(alias).filter(scheme__contains="v2a")
    active_keys = keys.filter(Q(expires_at=None) | Q(expires_at__gt=timezone.now()))
    public_ids = set(
        endpoints.filter(pk__in=active_keys.values("endpoint")).values_list("public_id", flat=True)
    )
    for public_id, stored in (
        endpoints.filter(filter__isnull=False).values_list("public_id", "filter").iterator()
    ):
        with suppress(InvalidValue):
            if any(path[0] == "context" for path in list_paths(parse_filter(stored))):
                public_ids.add(public_id)
    return sorted(public_ids)


def _is_released(migration: Migration) -> bool:
    # The name of a squashed migration does not start with a number.
    first_name = migration.replaces[0][1] if migration.replaces else migration.name
    return first_name[:4] <= LAST_RELEASED_MIGRATION
