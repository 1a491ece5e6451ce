"""Checks of the queue, the workers and the periodic tasks."""

from collections.abc import Iterator, Mapping

from django.conf import settings as django_settings
from django.core.checks import CheckMessage

from .. import conf
from ..pipeline.publisher import (
    MIN_TASKS_PER_CHILD,
    PRUNE,
    TICK,
    get_max_tasks_per_child,
    get_scheduled_tasks,
    is_eager,
)
from .messages import build_message


def check_inline_queue(settings: conf.Settings) -> Iterator[CheckMessage]:
    if settings.QUEUE == "inline":
        yield build_message(
            "W013",
            'WEBHOOKS["QUEUE"] is "inline", so your requests wait for receivers and no worker runs retries.',
            'Use "celery" with a Celery worker, or "poll" with the webhooks_run command.',
        )


def check_eager_mode(settings: conf.Settings) -> Iterator[CheckMessage]:
    raw = getattr(django_settings, "WEBHOOKS", {})
    if isinstance(raw, Mapping) and "QUEUE" not in raw and is_eager():
        yield build_message(
            "W015",
            "Celery is in eager mode, so the thread that emits an event sends real requests to the stored "
            "endpoints and waits for them.",
            'Set WEBHOOKS["QUEUE"] to "poll" to send nothing, or to "celery" to keep this behavior.',
        )


def check_threads(settings: conf.Settings) -> Iterator[CheckMessage]:
    if settings.MAX_SENDER_THREADS < settings.SENDER_THREADS:
        yield build_message(
            "E010",
            f'WEBHOOKS["MAX_SENDER_THREADS"] ({settings.MAX_SENDER_THREADS}) is less than '
            f"SENDER_THREADS ({settings.SENDER_THREADS}).",
            "Set MAX_SENDER_THREADS to at least SENDER_THREADS.",
        )


def check_beat_schedule(settings: conf.Settings) -> Iterator[CheckMessage]:
    if settings.QUEUE != "celery" or is_eager():
        return
    scheduled_tasks = get_scheduled_tasks()
    # A schedule that has TICK but not PRUNE has left out pruning deliberately.
    if scheduled_tasks is not None and scheduled_tasks.isdisjoint({PRUNE, TICK}):
        yield build_message(
            "W004",
            f"Celery's beat schedule does not run {PRUNE}, so expired data is not deleted.",
            "Call app.conf.beat_schedule.update(webhooks_app.beat_schedule()) in celery.py, and import "
            "the Celery app in the project's __init__.py. "
            'If you do not use Celery, set QUEUE to "notify", and run webhooks_run.',
        )


def check_worker_recycling(settings: conf.Settings) -> Iterator[CheckMessage]:
    limit = get_max_tasks_per_child() if settings.QUEUE == "celery" else None
    if limit and limit < MIN_TASKS_PER_CHILD:
        yield build_message(
            "W014",
            f"Celery's worker_max_tasks_per_child is {limit}. A process that is being replaced waits for its "
            "slowest receiver, which delays other endpoints.",
            f"Start the webhook workers with --max-tasks-per-child {MIN_TASKS_PER_CHILD} or more, and then "
            "silence this check.",
        )


CHECKS = (check_eager_mode, check_worker_recycling, check_threads, check_beat_schedule)
