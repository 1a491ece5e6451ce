"""A substitute for the gevent pool, with a similar module name, for use when gevent is not installed."""

from celery.concurrency import solo


class TaskPool(solo.TaskPool):
    """Only the module name matters. This pool does not use green threads."""
