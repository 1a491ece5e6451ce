"""Two operators pause and resume all sending concurrently. `tests/conformance` tests the pause itself."""

from concurrent.futures import ThreadPoolExecutor

import pytest
from django.db import connection, connections, transaction

from tests.support.waiting import wait_for
from webhooks_app import pause_sending, resume_sending

pytestmark = [pytest.mark.pg, pytest.mark.django_db(transaction=True)]


def call_and_close(action):
    try:
        return action()
    finally:
        connections.close_all()


def is_blocking():
    with connection.cursor() as cursor:
        cursor.execute("SELECT 1 FROM pg_locks WHERE pg_backend_pid() = ANY(pg_blocking_pids(pid))")
        return cursor.fetchone() is not None


@pytest.mark.parametrize(
    ("first", "second", "second_result"),
    [
        (pause_sending, pause_sending, False),
        (resume_sending, resume_sending, False),
        (resume_sending, pause_sending, True),
    ],
)
def test_second_call_waits_for_the_first(first, second, second_result):
    if first is resume_sending:
        pause_sending()
    with ThreadPoolExecutor(1) as pool:
        with transaction.atomic():
            assert first()
            call = pool.submit(call_and_close, second)
            wait_for(is_blocking)
        assert call.result() == second_result
    assert resume_sending() == (second is pause_sending)
