"""A scrape's cost does not grow with disabled endpoints or events. Each count is true or marked as capped."""

from datetime import timedelta

import pytest
from django.db import OperationalError, connection
from django.test.utils import CaptureQueriesContext
from django.utils import timezone

from tests.support.actions.builders import OPERATOR, make_delivery, make_endpoint, make_event
from tests.support.api.client import Api
from tests.support.ops.scraping import scrape
from tests.support.plans import explained
from webhooks_app.actions.access.api_keys import create_api_key
from webhooks_app.destinations.kinds import get_batch_limits
from webhooks_app.models import Endpoint, EndpointState, OutboxEntry, Tenant
from webhooks_app.ops import metrics
from webhooks_app.ops.doctor import pruning
from webhooks_app.ops.undelivered import stalls, totals

pytestmark = pytest.mark.django_db

EVENTS = """INSERT INTO webhooks_app_event
(public_id, type, tenant_id, environment, body, occurred_at, recorded_at, fanned_out_at, fan_out_cursor)
SELECT 'evt_' || n, 'order.paid', 'off-' || mod(n, 20), 'live', '{}', now(), now(), now(), 0
FROM generate_series(1, 5000) n"""
MISSED = "webhook_undelivered{missed}"


def make_disabled_endpoints(count):
    for number in range(count):
        endpoint = make_endpoint(tenant_id=f"off-{number}")
        EndpointState.objects.filter(pk=endpoint.pk).update(enabled=False, disabled_at=timezone.now())
        make_event(tenant_id=endpoint.tenant_id, age=timedelta(0))


def list_capped(samples):
    return {
        name[len("webhook_count_capped{") : -1]
        for name, value in samples.items()
        if "capped" in name and value
    }


@pytest.mark.slow
@pytest.mark.pg
@pytest.mark.usefixtures("truncated_tables")
def test_queries_and_rows_do_not_grow_with_disabled_endpoints_or_events():
    make_delivery(make_endpoint(), state="exhausted")
    with CaptureQueriesContext(connection) as before:
        scrape()
    make_disabled_endpoints(20)
    with connection.cursor() as cursor:
        cursor.execute(EVENTS)
        cursor.execute("ANALYZE")
    with CaptureQueriesContext(connection) as after:
        scrape()
    assert len(after) == len(before)
    with explained(analyze=True) as plans:
        scrape()
    assert plans.most_read("webhooks_app_event") <= pruning.SAMPLE_SIZE


@pytest.mark.parametrize("url", ["https://hooks.customer.com/in", "s3://s3.amazonaws.com/orders"])
def test_scrape_fetches_a_bounded_number_of_due_endpoints(url, settings, monkeypatch):
    monkeypatch.setattr(metrics, "MAX_CHECKED_ENDPOINTS", 2)
    now = timezone.now()
    for number in range(6):
        endpoint = make_endpoint(tenant_id=f"tenant-{number}")
        due_at = now - timedelta(minutes=2 + number)
        make_delivery(endpoint, due_at=due_at)
        EndpointState.objects.filter(pk=endpoint.pk).update(due_at=due_at)
    Endpoint.objects.update(url=url)
    settings.WEBHOOKS = {**settings.WEBHOOKS, "DESTINATIONS": ["s3"]}
    url_queries = []

    def record(execute, sql, params, many, context):
        if '"webhooks_app_endpoint"."url"' in sql.partition(" FROM ")[0]:
            url_queries.append((sql, params))
        return execute(sql, params, many, context)

    get_batch_limits.cache_clear()
    with connection.execute_wrapper(record):
        age = scrape()["webhook_deliveries_due_age_seconds"]
    get_batch_limits.cache_clear()
    assert 0 <= age - (360 if url.startswith("s3") else 420) < 60
    with connection.cursor() as cursor:
        for sql, params in url_queries:
            cursor.execute(sql, params)
            assert len(cursor.fetchall()) <= 2


def test_events_that_were_never_queued_are_counted_only_on_request(monkeypatch):
    make_delivery(make_endpoint(), state="exhausted")
    samples = scrape()
    assert (samples[MISSED], list_capped(samples)) == (1, set())
    make_disabled_endpoints(2)
    samples = scrape()
    assert (samples[MISSED], list_capped(samples)) == (1, {"missed"})
    api = Api(create_api_key(OPERATOR, scope="platform", permissions=["webhooks:read"]).key)
    text = api.get("/metrics", {"count_unqueued": "true"}).text
    assert 'webhook_undelivered{state="missed"} 3.0' in text
    assert 'webhook_count_capped{count="missed"} 0.0' in text
    assert api.get("/metrics", {"count_unqueued": "perhaps"}).status_code == 400
    monkeypatch.setattr(totals, "MAX_DISABLED_ENDPOINTS", 1)
    samples = scrape(count_unqueued=True)
    assert (samples[MISSED], list_capped(samples)) == (2, {"missed"})


def test_failed_deliveries_count_for_the_retention_period_of_their_tenant():
    Tenant.objects.create(id="brief", retention_days=2)
    for tenant in ("brief", "acme"):
        endpoint = make_endpoint(tenant_id=tenant)
        for days in (1, 3, 400):
            make_delivery(endpoint, make_event(tenant_id=tenant, age=timedelta(days=days)), state="exhausted")
    assert scrape()[MISSED] == 1 + 2


class Tenancy:
    lookups = []

    def partner_of(self, tenant_id):
        return None

    def is_suspended(self, tenant_id, partner_id):
        return False

    def retention_days(self, tenant_id):
        self.lookups.append(tenant_id)
        return 30


@pytest.mark.parametrize(("days", "expected"), [(0, (5, 0, set())), (3, (2, 2, {"missed"}))])
def test_scrape_looks_up_a_bounded_number_of_tenants(settings, monkeypatch, days, expected):
    """The project's TENANCY class can run a query for each tenant."""
    monkeypatch.setattr(totals, "MAX_TENANT_LOOKUPS", 2, raising=False)
    for number in range(5):
        event = make_event(tenant_id=f"tenant-{number}", age=timedelta(days=days))
        make_delivery(make_endpoint(tenant_id=event.tenant_id), event, state="exhausted")
    settings.WEBHOOKS = {**settings.WEBHOOKS, "TENANCY": f"{__name__}.Tenancy", "PRUNE_EXPECTED_HOURS": 0}
    Tenancy.lookups.clear()
    samples = scrape()
    assert (samples[MISSED], len(Tenancy.lookups), list_capped(samples)) == expected
    assert scrape(count_unqueued=True)[MISSED] == 5


@pytest.mark.parametrize("cap", [2, 4])
def test_count_is_true_or_marked_as_capped(cap, monkeypatch):
    for module, name in (
        (totals, "MAX_COUNTED"),
        (metrics, "MAX_COUNTED"),
        (stalls, "MAX_STALLS"),
        (metrics, "MAX_STALLS"),
    ):
        monkeypatch.setattr(module, name, cap)
    now = timezone.now()
    for number in range(3):
        endpoint = make_endpoint(tenant_id=f"tenant-{number}")
        make_delivery(endpoint, due_at=now - timedelta(hours=1))
        make_delivery(endpoint, state="exhausted")
    entry_ids = list(OutboxEntry.objects.values_list("pk", flat=True))
    OutboxEntry.objects.update(dispatched_at=None)
    OutboxEntry.objects.filter(pk__in=entry_ids[:3]).update(set_aside_at=now)
    samples = scrape()
    series = {
        "pending": "webhook_deliveries_open",
        "missed": MISSED,
        "stalled": "webhook_endpoints{stalled}",
        "undispatched": "webhook_outbox_undispatched{default}",
        "set_aside": "webhook_outbox_set_aside{default}",
    }
    assert {name: samples[key] for name, key in series.items()} == dict.fromkeys(series, min(cap, 3))
    assert list_capped(samples) == (set(series) if cap < 3 else set())


def test_work_that_could_not_be_checked_is_not_reported_as_progressing(monkeypatch):
    def check_jobs():
        raise OperationalError("canceling statement due to statement timeout")

    monkeypatch.setitem(metrics.PROGRESS_CHECKS, "jobs", check_jobs)
    samples = scrape()
    assert "webhook_stalled{jobs}" not in samples
    assert samples["webhook_stalled{inbound}"] == 0
