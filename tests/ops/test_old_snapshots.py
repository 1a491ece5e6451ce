"""The doctor and the alerts name the holder of an old snapshot only if it can explain late events."""

import io
from contextlib import contextmanager, suppress

import psycopg
import pytest
from django.core import mail
from django.core.management import CommandError, call_command
from django.db import connection, connections, transaction

from tests.support.ops.scraping import scrape
from tests.support.pipeline.driving import waiting
from tests.support.pipeline.factories import EndpointFactory, emit_for
from tests.support.pipeline.fixtures import clock, receiver, wakes
from tests.support.waiting import wait_for
from webhooks_app.core.monitoring import old_snapshots as rule
from webhooks_app.models import OutboxEntry
from webhooks_app.ops import doctor, old_snapshots
from webhooks_app.ops.alerts.sending import send_alerts
from webhooks_app.ops.doctor.deliveries import check_deliveries
from webhooks_app.ops.doctor.flow import check_outbox
from webhooks_app.ops.old_snapshots import find_oldest_snapshot

__all__ = ["clock", "receiver", "wakes"]

pytestmark = pytest.mark.django_db(transaction=True, databases=["default", "second"])

METRIC = "webhook_snapshot_age_transactions"
USUAL_ADVICE = "'manage.py webhooks_run'."
UPDATES = 50


@pytest.fixture(autouse=True)
def _small_thresholds(monkeypatch, network, wakes):
    monkeypatch.setattr(rule, "MIN_AGE_TRANSACTIONS", UPDATES)
    monkeypatch.setattr(rule, "MIN_DEAD_ROWS", UPDATES)
    checks = tuple(check for check in doctor.CHECKS if check[0] not in ("broker", "transport", "DNS"))
    monkeypatch.setattr(doctor, "CHECKS", checks)
    network(ALERT_EMAILS=["ops@example.com"])


def connect(alias, **options):
    settings = connections[alias].settings_dict
    address = {name.lower(): settings[name] for name in ("HOST", "PORT", "USER", "PASSWORD")}
    return psycopg.connect(dbname=settings["NAME"], autocommit=True, **address, **options)


@contextmanager
def hold_snapshot(alias="default"):
    """Hold a snapshot while the outbox, which must have an entry, is updated. Yield the holder's name."""
    with connect(alias, application_name="nightly backup") as backup:
        backup.execute("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 'private query text'")
        with connect(alias) as writer:  # A session reports its statistics when it ends.
            for _ in range(UPDATES):
                writer.execute("UPDATE webhooks_app_outboxentry SET recorded_at = recorded_at")
        pid = backup.info.backend_pid
        # The transaction of a concurrent test can be older for a moment.
        wait_for(lambda: (found := find_oldest_snapshot(alias)).pid == pid and found.dead_rows >= UPDATES)
        yield f'process {pid} (application "nightly backup", database "{backup.info.dbname}")'


def read_doctor():
    output = io.StringIO()
    with suppress(CommandError):
        call_command("webhooks_doctor", stdout=output)
    return output.getvalue()


def read_alerts(clock):
    for _ in range(3):
        clock.advance(minutes=16)
        send_alerts()
    return "\n".join(message.body for message in mail.outbox)


@pytest.mark.pg
def test_doctor_and_alert_name_the_holder_after_the_usual_advice(clock):
    emit_for("acme")
    with hold_snapshot() as holder:
        clock.advance(minutes=6)
        reports = [read_doctor(), read_alerts(clock)]
    for report in reports:
        [line] = [line for line in report.splitlines() if holder in line]
        assert line.index(USUAL_ADVICE) < line.index(holder)
        assert " min and " in line
        assert "private query text" not in report
    assert holder not in read_doctor()


@pytest.mark.pg
@pytest.mark.parametrize(("minutes", "level"), [(6, "warning"), (20, "failed")])
def test_late_and_stalled_deliveries_name_the_holder(clock, minutes, level):
    waiting(EndpointFactory())
    with hold_snapshot() as holder:
        clock.advance(minutes=minutes)
        [finding] = check_deliveries()
    assert finding.level == level
    assert USUAL_ADVICE in finding.fix
    assert holder in finding.fix


@pytest.mark.pg
@pytest.mark.parametrize("held_alias", ["default", "second"])
def test_second_outbox_depends_on_both_databases(clock, network, held_alias):
    network(OUTBOX_DATABASES=["default", "second"])
    emit_for("acme")
    emit_for("acme", using="second")
    with hold_snapshot(held_alias) as holder:
        clock.advance(minutes=6)
        fixes = {finding.subject: finding.fix for finding in check_outbox()}
        assert scrape()[f"{METRIC}{{{held_alias}}}"] >= UPDATES
    assert holder in fixes["outbox second"]
    assert f"the queue in database {held_alias} " in fixes["outbox second"]
    assert (holder in fixes["outbox default"]) is (held_alias == "default")


@pytest.mark.pg
def test_backup_is_not_reported_while_no_event_is_late(clock):
    emit_for("acme")
    OutboxEntry.objects.update(dispatched_at=OutboxEntry.objects.get().recorded_at)
    with hold_snapshot():
        clock.advance(hours=2)
        assert "snapshot" not in read_doctor() + read_alerts(clock)
        assert scrape()[f"{METRIC}{{default}}"] >= UPDATES


@pytest.mark.pg
def test_harmless_backup_does_not_change_the_advice_to_start_a_worker(clock, monkeypatch):
    monkeypatch.setattr(rule, "MIN_DEAD_ROWS", 100_000)
    emit_for("acme")
    clock.advance(hours=2)
    [usual] = check_outbox()
    with hold_snapshot():
        [finding] = check_outbox()
    assert USUAL_ADVICE in finding.fix
    assert finding.fix == usual.fix


@pytest.mark.pg
@pytest.mark.parametrize("statement", ["SELECT 1 / 0", "SELECT pg_sleep(60)"])
def test_failed_lookup_prevents_no_report(clock, monkeypatch, statement):
    monkeypatch.setattr(old_snapshots, "_FIND_OLDEST_SNAPSHOT", statement)
    monkeypatch.setattr(old_snapshots, "TIMEOUT_SECONDS", 0.01)
    emit_for("acme")
    assert "Outbox default: the oldest waiting event" in read_alerts(clock)
    assert "FAIL  outbox default: the oldest waiting event" in read_doctor()
    with transaction.atomic():  # As with ATOMIC_REQUESTS.
        samples = scrape()
    assert samples["webhook_stalled{outbox}"] == 1
    assert f"{METRIC}{{default}}" not in samples


def test_only_postgresql_has_the_metric():
    assert (f"{METRIC}{{default}}" in scrape()) is (connection.vendor == "postgresql")
