"""Tasks of the project, which share a worker with the app."""

import time
from pathlib import Path

from celery import shared_task

HOLD = "host.hold"


@shared_task(name=HOLD, ignore_result=True)
def hold(path: str) -> None:
    """Create a file, and occupy the worker until the test deletes it."""
    Path(path).touch()
    while Path(path).exists():
        time.sleep(0.05)
