"""Tasks of the project, which share a worker with the app."""

import time
from pathlib import Path

from celery import shared_task
from django.db import connections

HOLD = "host.hold"
LOOK_UP = "host.look_up"


@shared_task(name=HOLD, ignore_result=True)
def hold(path: str) -> None:
    """Create a file, and occupy the worker until the test deletes it."""
    Path(path).touch()
    while Path(path).exists():
        time.sleep(0.05)


@shared_task(name=LOOK_UP, ignore_result=True)
def look_up(group_id: int, path: str) -> None:
    """Append to a file how many groups with this ID the worker's connection finds."""
    with connections["e2e"].cursor() as cursor, Path(path).open("a") as record:
        cursor.execute("SELECT count(*) FROM auth_group WHERE id = %s", [group_id])
        record.write(f"{cursor.fetchone()[0]}\n")
