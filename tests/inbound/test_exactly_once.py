"""A handler's writes commit once, together with the record that it has finished. Users are the ledger."""

import threading
from contextlib import nullcontext, suppress
from uuid import uuid4

import pytest
from django.contrib.auth.models import User
from django.db import DatabaseError, IntegrityError, connection, connections, transaction

from tests.support.timeouts import TIMEOUT_SECONDS
from webhooks_app.db.transactions import db_now
from webhooks_app.inbound import processing, webhook_handler
from webhooks_app.models import InboundEvent

pytestmark = pytest.mark.django_db(transaction=True, databases=["default", "second"])


class Killed(KeyboardInterrupt):
    """Ends the processing without any record of its outcome."""


def receive():
    return InboundEvent.objects.create(provider="stripe", event_id="1", type="invoice.paid", body=b"{}")


def credit(name="a"):
    User.objects.create(username=uuid4().hex, first_name=name)


def get_credits():
    return "".join(sorted(User.objects.values_list("first_name", flat=True)))


def attempt():
    """Make the event due, process it, and return its state and the first word of its error."""
    InboundEvent.objects.filter(state="pending").update(next_at=db_now("default"))
    with suppress(Killed):
        processing.process_due()
    event = InboundEvent.objects.get()
    return event.state, event.error.partition(" ")[0]


def in_another_thread(function):
    results = []

    def run():
        try:
            results.append(function())
        finally:
            connections.close_all()

    thread = threading.Thread(target=run)
    thread.start()
    thread.join(TIMEOUT_SECONDS)
    return results[0]


@pytest.fixture(params=["shared", "separate", "without_outbox"])
def layout(request, settings):
    """The app's tables are in the project's database, or in another one with or without a local outbox."""
    if request.param != "shared":
        outboxes = ["default"] if request.param == "separate" else ["second"]
        settings.WEBHOOKS = {**settings.WEBHOOKS, "DATABASE": "second", "OUTBOX_DATABASES": outboxes}
    return request.param


def test_failing_handler_repeats_no_writes(layout):
    webhook_handler("stripe")(lambda webhook: credit("a"))

    @webhook_handler("stripe")
    def fail_four_times(webhook):
        credit("b")
        assert webhook.attempt > 4

    webhook_handler("stripe")(lambda webhook: credit("c"))
    receive()
    for _ in range(4):
        assert (attempt(), get_credits()) == (("pending", "AssertionError"), "a")
    assert (attempt(), get_credits()) == (("processed", ""), "abc")


def test_crash_after_the_projects_commit(layout, monkeypatch):
    """Without the app's tables in the project's database, the handler is repeated rather than skipped."""
    webhook_handler("stripe")(lambda webhook: credit())
    receive()
    project_connection = connections["default"]
    commit = project_connection.commit

    def commit_and_die():
        commit()
        raise Killed

    with monkeypatch.context() as patch:
        patch.setattr(project_connection, "commit", commit_and_die)
        with pytest.raises(Killed):
            processing.process_due()
    assert attempt() == ("processed", "")
    assert get_credits() == ("aa" if layout == "without_outbox" else "a")


def test_stalled_attempt_is_rolled_back_if_a_second_worker_has_finished(layout):
    @webhook_handler("stripe")
    def stall(webhook):
        if webhook.attempt == 1:
            assert in_another_thread(attempt) == ("processed", "")
        credit(str(webhook.attempt))

    receive()
    assert (attempt(), get_credits()) == (("processed", ""), "2")


@pytest.mark.parametrize("reads_first", [False, True])
@pytest.mark.parametrize("is_decorated", [False, True])
def test_waiting_handler_blocks_neither_writers_nor_vacuum(reads_first, is_decorated):
    if reads_first and is_decorated and connection.vendor == "sqlite":
        pytest.skip("On SQLite, a handler's own block protects its reads.")
    observed = []

    def observe():
        InboundEvent.objects.update(repeats=1)
        if connection.vendor != "postgresql":
            return 0
        with connection.cursor() as cursor:
            cursor.execute(
                "SELECT count(*) FROM pg_stat_activity WHERE datname = current_database() "
                "AND state = 'idle in transaction' AND (backend_xmin IS NOT NULL OR backend_xid IS NOT NULL)"
            )
            return cursor.fetchone()[0]

    @webhook_handler("stripe")
    def wait_for_an_api(webhook):
        with transaction.atomic() if is_decorated else nullcontext():
            if reads_first:
                get_credits()
            observed.append(in_another_thread(observe))
            credit()
        assert webhook.attempt > 1

    receive()
    assert (attempt(), get_credits()) == (("pending", "AssertionError"), "")
    assert (attempt(), get_credits(), observed) == (("processed", ""), "a", [0, 0])


def insert_a_duplicate():
    with suppress(IntegrityError):
        User.objects.create(username="taken")


def run_invalid_sql():
    with suppress(DatabaseError), connection.cursor() as cursor:
        cursor.execute("SELECT missing")


@pytest.mark.parametrize("is_decorated", [False, True])
@pytest.mark.parametrize("mistake", [insert_a_duplicate, run_invalid_sql, lambda: connection.close()])
def test_lost_writes_are_no_success(mistake, is_decorated):
    if mistake is run_invalid_sql and connection.vendor == "sqlite":
        pytest.skip("On SQLite, such an error leaves the transaction intact.")
    User.objects.create(username="taken")

    def handle(webhook):
        credit()
        if webhook.attempt == 1:
            mistake()

    webhook_handler("stripe")(transaction.atomic(handle) if is_decorated else handle)
    receive()
    assert (attempt()[0], get_credits()) == ("pending", "")
    assert (attempt(), get_credits()) == (("processed", ""), "a")


def test_error_in_a_block_of_its_own_can_be_caught():
    User.objects.create(username="taken")

    @webhook_handler("stripe")
    def handle(webhook):
        credit("a")
        with suppress(IntegrityError), transaction.atomic():
            credit("b")
            User.objects.create(username="taken")
        with transaction.atomic():
            insert_a_duplicate()

    receive()
    assert (attempt(), get_credits()) == (("processed", ""), "a")


@pytest.mark.parametrize("error", [ConnectionError, Killed])
def test_failed_callback_is_reported_and_repeats_no_writes(layout, error, caplog):
    if error is Killed and layout == "without_outbox":
        pytest.skip("This is a crash between the two commits.")

    def start_task():
        raise error

    @webhook_handler("stripe")
    def handle(webhook):
        credit("a")
        transaction.on_commit(start_task)

    webhook_handler("stripe")(lambda webhook: credit("b"))
    receive()
    attempt()
    for _ in range(2):
        assert (attempt(), get_credits()) == (("pending", "on_commit_failed"), "ab")
    assert "handle has committed for inbound event" in caplog.text


def test_callbacks_run_after_the_commit_and_a_robust_one_may_fail(layout):
    @webhook_handler("stripe")
    def handle(webhook):
        transaction.on_commit(lambda: 1 / 0, robust=True)
        transaction.on_commit(callback)

    def callback():
        with transaction.atomic(durable=True):
            credit()

    receive()
    assert (attempt(), get_credits()) == (("processed", ""), "a")
