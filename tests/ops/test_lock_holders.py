"""When events wait for the fan-out lock, the doctor names the session that holds it."""

from contextlib import contextmanager
from datetime import timedelta

import psycopg
import pytest
from django.db import connection, transaction
from django.utils import timezone

from tests.support.pipeline.driving import committed
from webhooks_app import emit
from webhooks_app.db import optional_queries
from webhooks_app.models import Event, PipelineLock
from webhooks_app.ops.doctor import flow, lock_holders

pytestmark = [pytest.mark.pg, committed]

USUAL_ADVICE = "manage.py webhooks_run"


@pytest.fixture(autouse=True)
def late_events(monkeypatch):
    """An outbox entry and an operational event. Any wait and any transaction count as long."""
    monkeypatch.setattr(flow, "DELAY_WARNING_THRESHOLD", timedelta(seconds=-1))
    monkeypatch.setattr(lock_holders, "MIN_BLOCKING_TIME", timedelta(0))
    monkeypatch.setattr("webhooks_app.pipeline.publisher.wake", lambda *args, **kwargs: None)
    with transaction.atomic():
        emit("order.paid", {}, tenant="acme")
    now = timezone.now()
    Event.objects.create(
        public_id="evt_1", type="webhook.disabled", environment="live", occurred_at=now, recorded_at=now
    )


@contextmanager
def hold_lock(name="fan_out:default"):
    PipelineLock.objects.get_or_create(name=name)
    with psycopg.connect(**connection.get_connection_params(), application_name="worker-7") as session:
        session.execute("SELECT 1 FROM webhooks_app_pipelinelock WHERE name = %s FOR NO KEY UPDATE", [name])
        yield session.info.backend_pid


@contextmanager
def as_other_role(*statements):
    """Read the app's tables as an unprivileged role, in a transaction that is rolled back."""
    with transaction.atomic(), connection.cursor() as cursor:
        role = f"doctor_{connection.connection.info.backend_pid}"
        cursor.execute(f"CREATE ROLE {role}; GRANT SELECT ON ALL TABLES IN SCHEMA public TO {role}")
        for statement in statements:
            cursor.execute(statement)
        cursor.execute(f"SET LOCAL ROLE {role}")
        yield
        transaction.set_rollback(True)


def get_advice(subject="outbox default"):
    return {finding.subject: finding.fix for finding in flow.check_outbox()}[subject]


@pytest.mark.parametrize(
    ("lock", "blocked", "other"),
    [
        ("fan_out:default", "outbox default", "operational events"),
        ("fan_out:own events", "operational events", "outbox default"),
    ],
)
def test_holder_is_named_instead_of_advising_another_worker(lock, blocked, other):
    with hold_lock(lock) as pid:
        advice = get_advice(blocked)
        assert f'process {pid} (database default, application "worker-7", client 127.0.0.1)' in advice
        assert USUAL_ADVICE not in advice
        assert USUAL_ADVICE in get_advice(other)
    assert USUAL_ADVICE in get_advice(blocked)


def test_worker_that_reduces_a_backlog_is_not_named(monkeypatch):
    monkeypatch.setattr(lock_holders, "MIN_BLOCKING_TIME", timedelta(hours=1))
    with hold_lock():
        assert "fan-out lock" not in get_advice()


def test_holder_of_unknown_age_is_added_to_the_usual_advice():
    with hold_lock() as pid, as_other_role("REVOKE SELECT ON pg_locks FROM PUBLIC"):
        assert f"pg_terminate_backend({pid})" in get_advice()
        assert USUAL_ADVICE in get_advice()


def test_check_works_without_access_to_the_sessions(caplog):
    optional_queries._logged.clear()
    with hold_lock(), as_other_role("REVOKE SELECT ON pg_locks, pg_stat_activity FROM PUBLIC"):
        assert "fan-out lock" not in get_advice()
        assert USUAL_ADVICE in get_advice()
    assert caplog.text.count("rejects the query to find the holder of a lock") == 1
