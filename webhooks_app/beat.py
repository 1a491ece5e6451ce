"""The schedule of periodic tasks for Celery beat."""

from typing import Any

from .pipeline.publisher import ALERT, PRUNE, RUN_JOBS, TICK, get_route

__all__ = ["beat_schedule"]

SWEEP_INTERVAL_SECONDS = 5.0
JOBS_INTERVAL_SECONDS = 5.0
PRUNE_INTERVAL_SECONDS = 3600.0
# Beat forgets its timers when it restarts, so it asks this often, and the database knows when a run is due.
PRUNE_CHECK_SECONDS = 60.0
ALERT_INTERVAL_SECONDS = 60.0
# With this message header, the pruning task starts at most one run in PRUNE_INTERVAL_SECONDS.
IF_DUE_HEADER = "webhooks_if_due"


def beat_schedule(*, queue: str = "webhooks", bulk_queue: str | None = None) -> dict[str, dict[str, Any]]:
    """Return the periodic tasks as entries for Celery's `beat_schedule`.

    Args:
        queue: The queue that the workers consume. It must match QUEUE_NAME.
        bulk_queue: The queue for recovery jobs. It must match BULK_QUEUE_NAME, and defaults to `queue`.

    A missed, late or duplicate run is harmless. Only pruning depends on this schedule, because workers also
    do the other work on their own timers.
    """
    # This message expires later than the others, so that a long queue does not prevent pruning.
    prune = _build_entry(PRUNE, PRUNE_INTERVAL_SECONDS, queue)
    prune["schedule"] = PRUNE_CHECK_SECONDS
    prune["options"]["headers"] = {IF_DUE_HEADER: True}
    return {
        "webhooks-tick": _build_entry(TICK, SWEEP_INTERVAL_SECONDS, queue),
        "webhooks-jobs": _build_entry(RUN_JOBS, JOBS_INTERVAL_SECONDS, bulk_queue or queue),
        "webhooks-prune": prune,
        "webhooks-alert": _build_entry(ALERT, ALERT_INTERVAL_SECONDS, queue),
    }


def _build_entry(task: str, interval_seconds: float, queue: str) -> dict[str, Any]:
    # Celery's scheduler reads `expires`. django-celery-beat reads only `expire_seconds`.
    options = {
        **get_route(queue),
        "expires": interval_seconds,
        "expire_seconds": int(interval_seconds),
        "ignore_result": True,
    }
    return {"task": task, "schedule": interval_seconds, "options": options}
