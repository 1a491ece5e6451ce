"""What an operator sees of a MySQL outbox, and how much its queries read."""

from datetime import timedelta

import pytest
from django.core.checks import run_checks
from django.core.management.sql import emit_pre_migrate_signal
from django.db import connections
from django.utils import timezone

from tests.support.ops.scraping import scrape
from tests.support.pipeline.factories import EndpointFactory, emit_for
from webhooks_app.exceptions import OutboxError
from webhooks_app.ops.doctor.database import check_databases
from webhooks_app.ops.doctor.finding import Level
from webhooks_app.ops.doctor.flow import check_outbox, check_quarantine
from webhooks_app.pipeline.fan_out.batch import fan_out_batch
from webhooks_app.pipeline.fan_out.entries import has_pending_entries

from .shop import SHOP, committed, entries, execute

TABLE = "webhooks_app_outboxentry"


@pytest.fixture
def isolation(shop):
    """These tests do not depend on the isolation level."""


def find_problems(check):
    return [finding for finding in check() if SHOP in finding.subject and finding.level != Level.OK]


def run_app_checks():
    return [message.id for message in run_checks(databases=[SHOP]) if "webhooks" in str(message)]


@pytest.mark.django_db(databases="__all__")
def test_checks(configure, monkeypatch):
    assert not {"models.W037", "models.W036", "webhooks_app.E004"} & set(run_app_checks())
    monkeypatch.setitem(connections.settings[SHOP], "OPTIONS", {"charset": "utf8"})
    assert "webhooks_app.E004" in run_app_checks()
    configure(EMIT_DATABASE="second")
    assert "webhooks_app.E003" in run_app_checks()


@committed
@pytest.mark.parametrize("damage", [f"DROP TABLE {TABLE}", f"ALTER TABLE {TABLE} DROP COLUMN channels"])
def test_migrate_adds_what_is_missing(damage):
    execute(damage)
    (problem,) = find_problems(check_databases)
    assert problem.fix == "Run: manage.py migrate --database shop"
    with pytest.raises(OutboxError, match=r"run manage\.py migrate"):
        emit_for("acme", using=SHOP)
    emit_pre_migrate_signal(0, False, SHOP)
    assert find_problems(check_databases) == []
    assert emit_for("acme", using=SHOP)[0].created


@committed
@pytest.mark.parametrize(
    "change", ["CONVERT TO CHARACTER SET utf8mb4 COLLATE utf8mb4_bin", "ENGINE = MyISAM"]
)
def test_doctor_tells_how_to_repair_a_converted_table(change):
    execute(f"ALTER TABLE {TABLE} {change}")
    (problem,) = find_problems(check_databases)
    execute(problem.fix.removeprefix("Run: "))
    assert find_problems(check_databases) == []


@committed
def test_doctor_and_metrics_report_waiting_and_quarantined_entries():
    first, second, _ = emit_for("acme", 3, using=SHOP)
    assert scrape()["webhook_outbox_undispatched_age_seconds{shop}"] < 600
    entries.filter(event_id=first.id).update(set_aside_at=timezone.now())
    entries.filter(event_id=second.id).update(recorded_at=timezone.now() - timedelta(hours=1))
    samples = scrape()
    assert (samples["webhook_outbox_undispatched{shop}"], samples["webhook_outbox_set_aside{shop}"]) == (2, 1)
    assert 3600 <= samples["webhook_outbox_undispatched_age_seconds{shop}"] < 4200
    assert [finding.level for finding in find_problems(check_outbox)] == [Level.FAILED]
    assert first.id in find_problems(check_quarantine)[0].message


@pytest.mark.django_db(databases="__all__")
def test_admin_shows_and_releases_entries(admin_client):
    page = "/admin/webhooks_app/outboxentry/"
    emit_for("acme", using=SHOP, event_id="invoice-1", data="grüner Tee")
    emit_for("acme", using=SHOP, event_id="INVOICE-2")
    entries.update(set_aside_at=timezone.now())
    key = entries.get(event_id="invoice-1").pk
    listed = admin_client.get(page, {"database": SHOP, "progress": "set_aside", "q": "invoice"}).text
    assert "invoice-1" in listed
    assert "INVOICE-2" not in listed
    assert (
        "grüner Tee"
        in admin_client.get(f"{page}{key}/change/", {"_changelist_filters": "database=shop"}).text
    )
    admin_client.post(f"{page}?database=shop", {"action": "release_selected", "_selected_action": [key]})
    assert entries.get(set_aside_at=None).pk == key


@pytest.mark.django_db(databases="__all__")
def test_admin_search_finds_events_in_the_outbox(admin_client):
    EndpointFactory(tenant_id="acme")
    (quarantined,) = emit_for("acme", using=SHOP, owner=("order", 1001))
    emit_for("acme", using=SHOP, subject="Order 1002")
    entries.filter(event_id=quarantined.id).update(set_aside_at=timezone.now())
    cases = {
        "acme order/1001": "is quarantined",
        quarantined.id: "is quarantined",
        "order 1002": "is waiting",
    }
    for text, reason in cases.items():
        page = admin_client.get("/admin/webhooks_app/delivery/", {"q": text}).text
        assert (page.count("No delivery: 1"), f"The event {reason}" in page) == (1, True), text


@committed
def test_fan_out_does_not_read_the_whole_backlog():
    def count_reads(function, *args):
        before = dict(execute("SHOW SESSION STATUS LIKE 'Handler_read%%'"))
        function(*args)
        after = dict(execute("SHOW SESSION STATUS LIKE 'Handler_read%%'"))
        return sum(int(after[name]) - int(before[name]) for name in after)

    emit_for("old", 2_000, using=SHOP)
    entries.update(dispatched_at=timezone.now())
    assert count_reads(has_pending_entries, SHOP) < 1_000
    for tenant in ("a", "b", None):
        emit_for(tenant, 5_000, using=SHOP)
    for statement in ("SELECT 1", f"ANALYZE TABLE {TABLE}"):
        execute(statement)
        assert count_reads(has_pending_entries, SHOP) < 1_000
        assert count_reads(fan_out_batch, "default", SHOP) < 4_000
