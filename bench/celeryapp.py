"""The Celery app of the benchmark worker, set up as in a typical project."""

import hmac
import os
import time
from pathlib import Path
from typing import Any
from unittest import mock

import requests
from celery import Celery, signals
from django.utils import timezone

from bench.compat import load_internal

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


@app.task(name="bench.insert_order", ignore_result=True)  # type: ignore[untyped-decorator]
def insert_order(note: str) -> None:
    """Insert one row."""
    from bench.models import Order

    Order.objects.create(name="order", note=note, placed_at=timezone.now())


def _handle_payment(webhook: Any) -> None:
    insert_order.run(webhook.body.decode())


def register_handler() -> None:
    """Register an inbound handler that does the work of `insert_order`."""
    from webhooks_app.inbound import webhook_handler

    webhook_handler("stripe", "invoice.paid")(_handle_payment)


def register_isolated_handlers() -> None:
    """Register a handler with a lock, a slow one, and one for another provider."""
    from webhooks_app.inbound import webhook_handler

    webhook_handler("stripe", "invoice.locked", lock=lambda webhook: webhook.id)(_handle_payment)
    webhook_handler("stripe", "invoice.slow")(lambda _: time.sleep(0.5))
    webhook_handler("github", "invoice.paid")(_handle_payment)


@signals.worker_init.connect  # type: ignore[untyped-decorator]
def prepare_for_inbound_events(**_: Any) -> None:
    """Register the handler if BENCH_INBOUND is set."""
    if os.environ.get("BENCH_INBOUND"):
        register_handler()
    if os.environ.get("BENCH_INBOUND") == "isolated":
        register_isolated_handlers()


@signals.worker_init.connect  # type: ignore[untyped-decorator]
def shorten_retention(**_: Any) -> None:
    """Prune by BENCH_RETENTION_SECONDS if it is set, because RETENTION_DAYS takes only whole days."""
    if seconds := os.environ.get("BENCH_RETENTION_SECONDS"):
        retention_class = load_internal("db.tenancy:Retention", "tenancy:Retention")
        days = float(seconds) / 86_400
        retention = retention_class(lambda _: days, days)
        mock.patch("webhooks_app.actions.retention.prune.load_retention", return_value=retention).start()


@signals.beat_init.connect  # type: ignore[untyped-decorator]
def add_schedule(sender: Any, **_: Any) -> None:
    """Give beat the shipped schedule."""
    from webhooks_app import beat_schedule

    sender.scheduler.update_from_dict(beat_schedule())


@signals.worker_ready.connect  # type: ignore[untyped-decorator]
def signal_ready(**_: Any) -> None:
    """Create the file that signals that the worker is ready."""
    if path := os.environ.get("BENCH_READY"):
        Path(path).touch()


@signals.task_received.connect  # type: ignore[untyped-decorator]
def count_task(**_: Any) -> None:
    """Append one byte to that file for each task."""
    if path := os.environ.get("BENCH_READY"):
        with Path(path).open("ab", buffering=0) as file:
            file.write(b".")
