"""A database that rejects writes is named as the cause, and reads keep working."""

import io
from contextlib import contextmanager

import pytest
from django.core import mail
from django.core.management import CommandError, call_command
from django.db import DatabaseError, OperationalError, connection

from tests.support.api.client import ROOT, UncheckedApi
from tests.support.pipeline.driving import waiting
from tests.support.pipeline.factories import EndpointFactory, emit_for
from tests.support.pipeline.fixtures import clock, receiver, wakes, worker
from tests.support.waiting import wait_for
from webhooks_app.actions.access.actor import PERMISSIONS, operator
from webhooks_app.actions.access.api_keys import create_api_key
from webhooks_app.db.rejected_writes import describe_error, find_rejection
from webhooks_app.models import ApiKey, Delivery, PipelineLock
from webhooks_app.ops import doctor
from webhooks_app.ops.alerts.sending import send_alerts
from webhooks_app.ops.doctor.deliveries import check_stalls
from webhooks_app.worker.sweep import run_sweep

__all__ = ["clock", "receiver", "wakes", "worker"]

pytestmark = pytest.mark.django_db(transaction=True)

FULL_DISK_SQL = """CREATE FUNCTION fill_disk() RETURNS trigger LANGUAGE plpgsql AS
$$ BEGIN RAISE disk_full USING MESSAGE = 'private data'; END $$;
CREATE TRIGGER full_disk BEFORE INSERT ON webhooks_app_attempt EXECUTE FUNCTION fill_disk()"""


@contextmanager
def applied(statement, reverse):
    with connection.cursor() as cursor:
        cursor.execute(statement)
    try:
        yield
    finally:
        with connection.cursor() as cursor:
            cursor.execute(reverse)


def read_only():
    if connection.vendor == "sqlite":
        return applied("PRAGMA query_only = ON", "PRAGMA query_only = OFF")
    return applied("SET default_transaction_read_only = on", "RESET default_transaction_read_only")


@pytest.fixture
def read_doctor(monkeypatch):
    """Return a function that runs the doctor, without the checks of the machine, and expects a failure."""
    checks = tuple(check for check in doctor.CHECKS if check[0] not in ("broker", "transport", "DNS"))
    monkeypatch.setattr(doctor, "CHECKS", checks)

    def read():
        output = io.StringIO()
        with pytest.raises(CommandError):
            call_command("webhooks_doctor", stdout=output)
        return output.getvalue()

    return read


@pytest.mark.pg
@pytest.mark.parametrize("is_atomic", [False, True])
def test_reads_and_metrics_work(is_atomic, monkeypatch):
    monkeypatch.setitem(connection.settings_dict, "ATOMIC_REQUESTS", is_atomic)
    endpoint = EndpointFactory()
    waiting(endpoint)
    key = create_api_key(operator("command", "tests"), scope="platform", permissions=PERMISSIONS)
    api = UncheckedApi(key.key)
    page = f"/webhooks/{endpoint.public_id}"
    paths = ["/metrics", "/stats", "/events", "/webhooks", page, f"{page}/health", f"{page}/deliveries"]
    paths += ["/deliveries", "/jobs", "/audit", "/webhooks/health", f"{page}/missed", f"{page}/attempts"]
    paths += ["/deliveries/export", "/attempts/export", f"{page}/attempts/export"]
    with read_only():
        responses = {path: api.client.get(ROOT + path, **api.headers) for path in paths}
        bodies = {path: response.getvalue() for path, response in responses.items()}
    assert {path: response.status_code for path, response in responses.items()} == dict.fromkeys(paths, 200)
    assert endpoint.public_id.encode() in bodies["/deliveries/export"]
    assert ApiKey.objects.get().last_used_at is None


def test_log_names_a_read_only_database():
    with read_only(), pytest.raises(DatabaseError) as raised:
        PipelineLock.objects.create(name="x")
    assert describe_error(raised.value).endswith(": the database rejects writes, read_only_sql_transaction")
    assert describe_error(OperationalError("private data")) == "OperationalError"


@pytest.mark.pg
def test_doctor_names_a_read_only_database(read_doctor, clock):
    run_sweep("default")
    endpoint = EndpointFactory()
    waiting(endpoint)
    emit_for(endpoint)
    clock.advance(minutes=20)
    with read_only():
        output = read_doctor()
    assert "database default: rejects writes, because it is read-only" in output
    assert "because the database rejects writes (read_only_sql_transaction)" in output
    for wrong_advice in ("webhooks_run", "unknown reason", "not checked: a database query failed"):
        assert wrong_advice not in output


@pytest.mark.pg
def test_full_disk_is_named(read_doctor, receiver, worker, clock, settings, caplog):
    settings.WEBHOOKS = {**settings.WEBHOOKS, "ALERT_EMAILS": ["ops@example.com"]}
    waiting(EndpointFactory())
    with applied(FULL_DISK_SQL, "DROP FUNCTION fill_disk CASCADE"):
        clock.advance(minutes=20)
        worker().wake()
        wait_for(lambda: find_rejection())
        assert "database default: rejects writes (disk_full)" in read_doctor()
        send_alerts()
    assert "(OperationalError: the database rejects writes, disk_full)" in caplog.text
    assert "private data" not in caplog.text
    assert "because the database rejects writes (disk_full)" in mail.outbox[0].body

    wait_for(lambda: Delivery.objects.get().state == "delivered")
    clock.advance(minutes=2)
    assert find_rejection() is None
    assert not list(check_stalls())
