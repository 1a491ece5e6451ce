"""Change nothing, but stop if a running worker would send compressed bodies as they are stored."""

import time
from typing import Final

from django.apps.registry import Apps
from django.core.management import CommandError
from django.db import migrations, router
from django.db.backends.base.schema import BaseDatabaseSchemaEditor
from django.db.models import Model, QuerySet
from django.db.models.functions import Now

# Workers run the periodic sweep every five seconds.
MAX_SWEEP_AGE_SECONDS: Final = 15
POLL_SECONDS: Final = 0.5


def _read_old_sweep(locks: QuerySet[Model]) -> int | None:
    """Return the Unix time of the last sweep, if it is recent and its worker cannot decode bodies."""
    rows = locks.filter(name__in=["tick", "tick:decoding"]).values_list("name", "value", Now())
    # A time far in the future is from a wrong clock. It would otherwise count as recent until it has passed.
    times = {name: value for name, value, now in rows if abs(now.timestamp() - value) < MAX_SWEEP_AGE_SECONDS}
    return None if times.get("tick") == times.get("tick:decoding") else times.get("tick")


def check_workers(apps: Apps, schema_editor: BaseDatabaseSchemaEditor) -> None:
    """Wait for a second sweep by an old worker, because it may have been stopped since the last one."""
    model = apps.get_model("webhooks_app", "PipelineLock")
    alias = schema_editor.connection.alias
    if not router.allow_migrate_model(alias, model):
        return
    locks = model.objects.using(alias)
    first_sweep = sweep = _read_old_sweep(locks)
    while sweep is not None and sweep == first_sweep:
        time.sleep(POLL_SECONDS)
        sweep = _read_old_sweep(locks)
    if sweep is not None:
        raise CommandError(
            f"A worker of webhooks_app 0.15.0 or earlier is using the database {alias!r}. It would send the "
            "compressed bodies of this release to your customers. Stop the workers and web processes of that "
            "release, or upgrade them to 0.15.1, and run migrate again."
        )


class Migration(migrations.Migration):
    # A transaction could keep its snapshot, and miss the next sweep.
    atomic = False

    dependencies = [("webhooks_app", "0069_after_fold")]

    operations = [migrations.RunPython(check_workers, migrations.RunPython.noop, elidable=True)]
