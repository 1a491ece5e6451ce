"""The Celery app of the benchmark worker, set up as in a typical project."""

import hmac
import os
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import requests
from celery import Celery, signals

os.environ.setdefault("DJANGO_SETTINGS_MODULE", "bench.settings")

app = Celery("bench")
app.config_from_object("django.conf:settings", namespace="CELERY")
app.autodiscover_tasks()
app.set_default()


_session = requests.Session()


@app.task(name="bench.simple", ignore_result=True)  # type: ignore[untyped-decorator]
def simple(url: str, key: int) -> None:
    """Load, sign and send an order, and record the result. This is a typical hand-written webhook task."""
    from bench.models import Order

    order = Order.objects.get(pk=key)
    signature = hmac.new(b"secret", order.note.encode(), "sha256").hexdigest()
    _session.post(url, order.note.encode(), headers={"Signature": signature}, timeout=15)
    order.status = "sent"
    order.save()


@app.task(name="bench.prune", ignore_result=True)  # type: ignore[untyped-decorator]
def prune_older_than(seconds: float) -> None:
    """Prune with a retention period in seconds. RETENTION_DAYS takes whole days, so this advances `now`."""
    from webhooks_app import conf
    from webhooks_app.actions.retention.prune import prune

    prune(now=datetime.now(UTC) + timedelta(days=conf.current().RETENTION_DAYS, seconds=-seconds))


@signals.worker_ready.connect  # type: ignore[untyped-decorator]
def signal_ready(**_: Any) -> None:
    """Create the file that signals that the worker is ready."""
    if path := os.environ.get("BENCH_READY"):
        Path(path).touch()
