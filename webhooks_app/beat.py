"""The schedule of periodic tasks for Celery beat."""

from typing import Any

from .pipeline.publisher import ALERT, PRUNE, RUN_JOBS, TICK

__all__ = ["beat_schedule"]

SWEEP_INTERVAL_SECONDS = 5.0
JOBS_INTERVAL_SECONDS = 5.0
PRUNE_INTERVAL_SECONDS = 3600.0
ALERT_INTERVAL_SECONDS = 60.0


def beat_schedule(*, queue: str = "webhooks", bulk_queue: str | None = None) -> dict[str, dict[str, Any]]:
    """Return the periodic tasks as entries for Celery's `beat_schedule`.

    Args:
        queue: The queue that the workers consume. It must match QUEUE_NAME.
        bulk_queue: The queue for recovery jobs. It must match BULK_QUEUE_NAME, and defaults to `queue`.

    A missed, late or duplicate run is harmless. Each Celery message expires when the task's next run is due.
    Only pruning depends on this schedule, and workers make up for a run that beat misses when it restarts.
    They also do the other work on their own timers.
    """
    return {
        "webhooks-tick": _build_entry(TICK, SWEEP_INTERVAL_SECONDS, queue),
        "webhooks-jobs": _build_entry(RUN_JOBS, JOBS_INTERVAL_SECONDS, bulk_queue or queue),
        "webhooks-prune": _build_entry(PRUNE, PRUNE_INTERVAL_SECONDS, queue),
        "webhooks-alert": _build_entry(ALERT, ALERT_INTERVAL_SECONDS, queue),
    }


def _build_entry(task: str, interval_seconds: float, queue: str) -> dict[str, Any]:
    # Celery's scheduler reads `expires`. django-celery-beat reads only `expire_seconds`.
    options = {
        "queue": queue,
        "expires": interval_seconds,
        "expire_seconds": int(interval_seconds),
        "ignore_result": True,
    }
    return {"task": task, "schedule": interval_seconds, "options": options}
