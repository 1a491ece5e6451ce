"""The doctor names a sequence that is behind the keys in use."""

import pytest
from django.db import connection, connections

from tests.support.actions.builders import make_attempt, make_delivery, make_endpoint
from tests.support.pipeline.factories import emit_for
from tests.support.plans import explained
from webhooks_app.models import Delivery, Event, OutboxEntry
from webhooks_app.ops.doctor.database import check_sequences

pytestmark = pytest.mark.django_db(databases=["default", "second"])

FAR_KEY = 5 * 10**15


def apply_fix(finding, alias="default"):
    with connections[alias].cursor() as cursor:
        for statement in finding.fix.partition(": ")[2].split(";")[:-1]:
            cursor.execute(statement)


@pytest.fixture(autouse=True)
def _keep_sequences(db):
    """A rollback does not undo a change of a PostgreSQL sequence, unless the transaction has rewritten it."""
    if connection.vendor == "postgresql":
        for alias in ("default", "second"):
            with connections[alias].cursor() as cursor:
                for table in ("delivery", "endpoint", "event", "outboxentry"):
                    cursor.execute(f"ALTER SEQUENCE webhooks_app_{table}_id_seq RESTART")


def test_empty_and_used_tables_pass():
    assert list(check_sequences()) == []
    make_attempt(make_delivery(make_endpoint()))
    assert list(check_sequences()) == []


@pytest.mark.parametrize(
    ("table", "column"), [("event", "event_id"), ("endpoint", "endpoint_id"), ("delivery", "delivery_id")]
)
def test_reference_to_a_missing_row(table, column):
    attempt = make_attempt(make_delivery(make_endpoint()))
    holder = type(attempt) if table == "delivery" else Delivery
    holder.objects.update(**{column: FAR_KEY})
    [finding] = check_sequences()
    assert (finding.subject, finding.level) == ("database default", "failed")
    assert f"webhooks_app_{table}" in finding.message

    apply_fix(finding)
    assert list(check_sequences()) == []
    delivery = make_delivery(make_endpoint())
    assert getattr(delivery, "pk" if table == "delivery" else column) == FAR_KEY + 1


@pytest.mark.pg
def test_separate_outbox(network):
    network(OUTBOX_DATABASES=["default", "second"])
    OutboxEntry.objects.using("second").create(id=1, event_id="copied", occurred_at="2026-01-01T00:00Z")
    [finding] = check_sequences()
    assert finding.subject == "database second"

    for _ in range(2):  # A late repetition must not move the sequence back.
        apply_fix(finding, "second")
        emit_for("acme", 2, using="second")
    assert list(check_sequences()) == []


@pytest.mark.pg
def test_user_without_access_to_sequences_passes():
    make_delivery(make_endpoint())
    with connection.cursor() as cursor:
        cursor.execute("CREATE ROLE tables_only; GRANT ALL ON ALL TABLES IN SCHEMA public TO tables_only")
        cursor.execute("SET LOCAL ROLE tables_only")
    [finding] = check_sequences()
    assert (finding.level, "were not checked" in finding.message) == ("ok", True)
    assert Event.objects.count() == 1


@pytest.mark.pg
def test_no_table_is_scanned():
    make_attempt(make_delivery(make_endpoint()))
    with explained() as plans:
        assert list(check_sequences()) == []
    plans.check()
