"""An example project: a small shop that sends order events to its customers as webhooks."""

from .celery import app as celery_app

__all__ = ["celery_app"]
