"""A pool whose module is named like gevent's: stands in for it where gevent is not installed."""

from celery.concurrency import solo


class TaskPool(solo.TaskPool):
    """Only the module name matters. This pool does not use green threads."""
