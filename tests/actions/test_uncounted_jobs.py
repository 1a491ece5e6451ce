"""A count that is cut short or times out does not prevent a job, and is shown as a lower bound."""

import re
from datetime import timedelta

import pytest
from django.db import OperationalError, connection
from django.test.utils import CaptureQueriesContext
from django.urls import reverse
from django.utils import timezone

from tests.support.actions.builders import OPERATOR, make_delivery, make_endpoint, make_event, tenant
from tests.support.actions.jobs import counts, finished, one_batch
from tests.support.pages.portal_fixtures import visitor
from webhooks_app import remove_tenant, tenants
from webhooks_app.actions.deliveries import missed_counts
from webhooks_app.actions.jobs import recover as recovery
from webhooks_app.actions.retention import erase as erasure
from webhooks_app.actions.retention import erase_count
from webhooks_app.admin import repairs
from webhooks_app.models import Delivery, Downtime, Endpoint, EndpointState, Job, OutboxEntry, RateBucket
from webhooks_app.ops.undelivered.account import load_account
from webhooks_app.pages.recovery import list_recovery_presets
from webhooks_app.pipeline.emitting.quotas import ROW_BYTES

__all__ = ["visitor"]

pytestmark = pytest.mark.django_db

ZERO_BOUND = re.compile(r"[\s>]0\+")


def hang(*arguments):
    connection.cursor().execute("SELECT pg_sleep(60)")


def yesterday():
    return timezone.now() - timedelta(days=1)


@pytest.fixture
def busy_endpoint(monkeypatch):
    """An endpoint that has missed five events, of which a count finds only the one that failed."""
    monkeypatch.setattr(missed_counts, "MAX_EXAMINED_EVENTS", 2)
    endpoint = make_endpoint()
    Endpoint.objects.update(created_at=yesterday() - timedelta(days=1))
    for hours, state in zip(
        range(9, 2, -1), ["exhausted", *[None] * 4, "delivered", "delivered"], strict=True
    ):
        event = make_event(age=timedelta(hours=hours))
        if state:
            make_delivery(endpoint, event, state=state)
    return endpoint


def test_pages_show_a_lower_bound_and_start_the_recovery(busy_endpoint, network, visitor, admin_client):
    since = {"since": yesterday().isoformat()}
    admin_url = reverse("admin:webhooks_app_endpoint_verb", args=[busy_endpoint.pk, "recover"])
    assert "Selected deliveries: 1+." in admin_client.post(admin_url, since).text
    network(ACTOR_RESOLVER="tests.support.pages.portal_fixtures.actor_of")
    client = visitor("ann@acme")
    url = reverse("webhooks_portal:recover", args=[busy_endpoint.public_id])
    assert "Recover 1+" in client.get(url).text

    assert "Recover 1+ event" in client.post(url, {**since, "expected": 1}).text
    assert not Job.objects.exists()

    progress = client.post(url, {**since, "confirmed": 1}, follow=True)

    assert "1+" in progress.text
    assert counts(finished(Job.objects.get())) == ("succeeded", 5, 5, 0)


def test_pages_show_a_lower_bound_of_zero_without_a_number(busy_endpoint, network, visitor, admin_client):
    Delivery.objects.update(state="delivered")
    since = {"since": yesterday().isoformat()}
    admin_url = reverse("admin:webhooks_app_endpoint_verb", args=[busy_endpoint.pk, "recover"])
    pages = [admin_client.get(admin_url), admin_client.post(admin_url, since)]
    network(ACTOR_RESOLVER="tests.support.pages.portal_fixtures.actor_of")
    client = visitor("ann@acme")
    url = reverse("webhooks_portal:recover", args=[busy_endpoint.public_id])
    forms = [client.get(url), client.post(url, {**since, "expected": 0})]
    pages.append(client.post(url, {**since, "confirmed": 1}, follow=True))
    pages.append(admin_client.get(reverse("admin:webhooks_app_job_change", args=[Job.objects.get().pk])))

    assert [page.request["PATH_INFO"] for page in pages + forms if ZERO_BOUND.search(page.text)] == []
    assert all(re.search(r"Recover events\s*</button>", form.text) for form in forms)
    assert counts(finished(Job.objects.get())) == ("succeeded", 4, 4, 0)


@pytest.mark.parametrize("tenant_id", ["acme", None])
@pytest.mark.parametrize("backdating", [timedelta(0), timedelta(hours=5)])
def test_count_includes_what_the_page_of_the_endpoint_has_counted(monkeypatch, tenant_id, backdating):
    monkeypatch.setattr(missed_counts, "MAX_EXAMINED_EVENTS", 2)
    endpoint = make_endpoint(tenant_id=tenant_id, events=["order.*"])
    Endpoint.objects.update(created_at=yesterday())
    for age in (timedelta(hours=9), timedelta(hours=8)):
        during = timezone.now() - age
        events = [make_event(age=age + backdating, fanned_out_at=during) for _ in range(4)]
        make_delivery(endpoint, events[0], state="exhausted")
        margin = timedelta(minutes=10)
        Downtime.objects.create(
            endpoint=endpoint, since=during - margin, until=during + margin, last_event_id=events[-1].pk
        )
    for hours in (3, 2, 1):
        make_event(age=timedelta(hours=hours), type="user.created")
    account = load_account(Endpoint.objects.get(), timezone.now())

    job = recovery.recover(OPERATOR, endpoint, since=account.missed_since)

    assert job.total == account.recoverable == 8
    assert counts(finished(job)) == ("succeeded", 8, 8, 0)


def test_count_examines_all_downtimes_together(busy_endpoint):
    """Their events overlap, so a query for each would read the same rows again until the count times out."""
    query_counts = []
    for hours in (4, 3, 2):
        until = timezone.now() - timedelta(hours=hours)
        Downtime.objects.create(
            endpoint=busy_endpoint, since=until - timedelta(minutes=10), until=until, last_event_id=0
        )
        with CaptureQueriesContext(connection) as queries:
            job = recovery.recover(OPERATOR, busy_endpoint, since=yesterday())
        job.delete()
        query_counts.append(sum("COUNT(" in query["sql"] for query in queries))

    assert query_counts[0] == query_counts[-1] > 0


def test_primary_preset_omits_dismissed_events(monkeypatch):
    monkeypatch.setattr(missed_counts, "MAX_EXAMINED_EVENTS", 2)
    endpoint = make_endpoint()
    Endpoint.objects.update(created_at=yesterday() - timedelta(days=1))
    make_event(age=timedelta(hours=30))
    for hours in (9, 8, 7):
        make_delivery(endpoint, make_event(age=timedelta(hours=hours)), state="delivered")
    EndpointState.objects.update(dismissed_at=timezone.now() - timedelta(hours=6))
    assert not any(preset.is_primary for preset in list_recovery_presets(OPERATOR, Endpoint.objects.get()))
    make_delivery(endpoint, make_event(age=timedelta(hours=2)), state="exhausted")

    (primary,) = (
        preset for preset in list_recovery_presets(OPERATOR, Endpoint.objects.get()) if preset.is_primary
    )

    assert finished(recovery.recover(OPERATOR, endpoint, since=primary.since)).done == 1


def test_total_rises_with_the_progress(busy_endpoint, monkeypatch):
    monkeypatch.setattr(recovery, "BATCH_SIZE", 3)
    job = recovery.recover(OPERATOR, busy_endpoint, since=yesterday())
    assert job.total == 1
    assert counts(one_batch(job)) == ("running", 3, 3, 0)


@pytest.mark.parametrize(("quota_rows", "error", "queued"), [(4, "storage_quota_exceeded", 0), (8, "", 5)])
def test_uncounted_events_are_charged(busy_endpoint, quota_rows, error, queued):
    RateBucket.objects.create(
        key="storage:tenant:acme", tokens=quota_rows * ROW_BYTES, updated_at=timezone.now()
    )
    job = finished(recovery.recover(tenant(), busy_endpoint, since=yesterday()))
    assert (job.error, Delivery.objects.filter(state="pending").count()) == (error, queued)


@pytest.mark.pg
def test_recovery_starts_although_its_count_times_out(busy_endpoint, monkeypatch):
    monkeypatch.setattr(missed_counts, "COUNT_TIMEOUT_SECONDS", 0.05)
    monkeypatch.setattr(missed_counts, "_count_missed", hang)
    job = recovery.recover(OPERATOR, busy_endpoint, since=yesterday())
    assert counts(finished(job)) == ("succeeded", 5, 5, 0)


def test_recovery_of_everyone_starts_although_its_count_is_cut_short(admin_client, monkeypatch):
    monkeypatch.setattr(repairs, "MAX_PREVIEW_SECONDS", 0)
    make_delivery(make_endpoint(), state="exhausted")
    url = reverse("admin:webhooks_app_job_recover_all")
    page = admin_client.post(url, {"since": "2h"}).text
    assert "The deliveries were not counted" in page
    assert not ZERO_BOUND.search(page)
    assert 'type="submit" class="default" value="Recover everyone"' in page

    admin_client.post(url, {"since": "2h", "confirmed": "yes"})

    assert counts(finished(Job.objects.get())) == ("succeeded", 1, 1, 0)


@pytest.mark.pg
def test_removal_erases_although_its_count_times_out(monkeypatch):
    monkeypatch.setattr(erase_count, "COUNT_TIMEOUT_SECONDS", 0.05)
    monkeypatch.setattr(erase_count, "_count_stored", hang)
    make_delivery(make_endpoint())
    assert counts(finished(remove_tenant("acme").job)) == ("succeeded", 1, 1, 0)
    assert not OutboxEntry.objects.filter(tenant_id="acme").exists()


@pytest.mark.django_db(transaction=True)
def test_outboxes_are_counted_outside_a_transaction(monkeypatch):
    """A silent outbox would keep it idle until the server ends the session."""
    states = []
    monkeypatch.setattr(
        erase_count, "_count_waiting", lambda *_: states.append(connection.in_atomic_block) or []
    )
    erasure.erase(OPERATOR, tenant_id="acme")
    assert states == [False]


@pytest.mark.parametrize("error_class", [OperationalError, KeyboardInterrupt])
def test_interrupted_removal_says_that_the_payloads_remain(monkeypatch, caplog, error_class):
    def fail(*arguments, **options):
        raise error_class

    make_delivery(make_endpoint())
    monkeypatch.setattr(tenants, "erase", fail)
    with pytest.raises(error_class, match="payloads have not been erased"):
        remove_tenant("acme")
    assert "payloads have not been erased" in caplog.text
