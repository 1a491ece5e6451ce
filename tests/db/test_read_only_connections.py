"""A worker's threads leave a database that has become read-only, but not the project's replicas."""

import pytest
from django.db import connections, transaction
from django.utils import timezone

from tests.support.pipeline.driving import committed_in_both, in_threads
from tests.support.waiting import wait_for
from webhooks_app.db import switchover
from webhooks_app.models import Job
from webhooks_app.worker import jobs, senders, threads

pytestmark = [pytest.mark.pg, committed_in_both]


def make_read_only(alias):
    """Return the driver's connection, which is read-only until it is closed."""
    with connections[alias].cursor() as cursor:
        cursor.execute("SET default_transaction_read_only = on")
    return connections[alias].connection


@pytest.mark.parametrize(("outboxes", "is_closed"), [(["default"], False), (["default", "second"], True)])
def test_only_the_apps_read_only_connections_are_closed(configure, outboxes, is_closed):
    def refresh():
        connections["default"].ensure_connection()
        sessions = connections["default"].connection, make_read_only("second")
        switchover.refresh_connections()
        return [session.closed for session in sessions]

    configure(OUTBOX_DATABASES=outboxes)
    assert in_threads(refresh) == [[False, is_closed]]


def test_open_transaction_is_kept():
    def refresh():
        session = make_read_only("default")
        with transaction.atomic():
            switchover.refresh_connections()
            return session.closed

    assert in_threads(refresh) == [False]


def test_busy_thread_checks_only_at_an_interval(django_assert_num_queries):
    def refresh():
        connections["default"].ensure_connection()
        with django_assert_num_queries(1, connection=connections["default"]):
            for _ in range(100):
                switchover.refresh_connections()

    in_threads(refresh)


def test_sender_thread_leaves_the_connection_of_an_extension(monkeypatch):
    def steps():
        sessions.append(make_read_only("default"))
        yield from ()

    monkeypatch.setattr(switchover, "READ_ONLY_CHECK_SECONDS", 0.0)
    sessions = []
    pool = senders.SenderPool(1, 1)
    try:
        pool.submit(steps())
        pool.wait(0)
        wait_for(lambda: sessions and sessions[0].closed)
    finally:
        pool.close()


def test_broker_thread_leaves_the_connection_of_an_extension():
    sessions = []
    pool = threads.FairThreads(1)
    try:
        pool.submit("a", lambda: sessions.append(make_read_only("default")))
        pool.submit("a", lambda: sessions.append(sessions[0].closed))
        wait_for(lambda: len(sessions) == 2)
    finally:
        pool.close()
    assert sessions[1]


def test_job_thread_leaves_a_read_only_outbox_between_batches(configure, monkeypatch):
    def run_batch(job_id):
        sessions.append(sessions[0].closed if sessions else make_read_only("second"))
        return len(sessions) < 2

    configure(OUTBOX_DATABASES=["default", "second"])
    monkeypatch.setattr(jobs, "run_batch", run_batch)
    Job.objects.create(public_id="job_1", kind=Job.Kind.BROADCAST, created_at=timezone.now())
    sessions = []
    thread = jobs.JobThread()
    try:
        thread.wake()
        wait_for(lambda: len(sessions) >= 2)
    finally:
        thread.stop()
    assert sessions[1] is True
