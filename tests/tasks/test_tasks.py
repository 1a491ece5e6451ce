"""Celery worker startup."""

from types import SimpleNamespace
from typing import Any

import pytest
from django.conf import settings as django_settings

from webhooks_app import tasks
from webhooks_app.tasks import check_worker_at_startup
from webhooks_app.worker import loop, topics
from webhooks_app.worker.background import PerProcess


def worker(pool: str = "celery.concurrency.prefork:TaskPool", queue: str = "webhooks") -> Any:
    queues = SimpleNamespace(consume_from={queue: None})
    app = SimpleNamespace(amqp=SimpleNamespace(queues=queues), steps={"consumer": set()})
    return SimpleNamespace(pool_cls=pool, app=app)


def test_correctly_configured_worker_starts():
    check_worker_at_startup(worker())


def test_invalid_settings_stop_the_worker_with_a_hint(settings: Any):
    settings.WEBHOOKS = {**django_settings.WEBHOOKS, "MASTER_KEYS": []}
    with pytest.raises(SystemExit, match="E002") as caught:
        check_worker_at_startup(worker())
    assert "MASTER_KEYS" in str(caught.value)


def test_silenced_check_does_not_stop_the_worker(settings: Any):
    settings.WEBHOOKS = {**django_settings.WEBHOOKS, "MASTER_KEYS": []}
    settings.SILENCED_SYSTEM_CHECKS = ["webhooks_app.E002"]
    assert check_worker_at_startup(worker()) is None


@pytest.mark.parametrize(
    ("pool", "limit", "warns"),
    [("prefork", 10, True), ("prefork", 1_000, False), ("prefork", None, False), ("solo", 10, False)],
)
def test_frequent_recycling_logs_a_warning(pool: str, limit: int | None, warns: bool, caplog: Any):
    sender = worker(pool)
    sender.max_tasks_per_child = limit
    check_worker_at_startup(sender)
    assert ("max-tasks-per-child" in caplog.text) is warns


def test_worker_for_other_queues_is_ignored(settings: Any):
    settings.WEBHOOKS = {**django_settings.WEBHOOKS, "MASTER_KEYS": []}
    check_worker_at_startup(worker(pool="gevent", queue="mail"))


@pytest.mark.parametrize(
    "pool", ["celery.concurrency.gevent:TaskPool", "celery.concurrency.eventlet:TaskPool"]
)
def test_green_threads_are_rejected(pool: str):
    with pytest.raises(SystemExit, match="prefork, threads or solo"):
        check_worker_at_startup(worker(pool=pool))


def test_delivery_workers_also_consume_topics(monkeypatch: pytest.MonkeyPatch, settings: Any):
    """Each process has one set of consumer threads, or none if there are no topics."""
    started: list[str] = []
    threads = SimpleNamespace(is_alive=True)
    monkeypatch.setattr(loop, "worker", lambda *_: SimpleNamespace(wake=lambda: None))
    instance = PerProcess(lambda: started.append("threads") or threads)
    monkeypatch.setattr(topics, "threads", instance)
    tasks.wake_worker()
    assert not started
    settings.WEBHOOKS = {**settings.WEBHOOKS, "TOPIC_SOURCES": ["redis"]}
    tasks.wake_worker()
    tasks.wake_worker()
    assert started == ["threads"]
