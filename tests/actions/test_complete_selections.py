"""Each selection that is limited to a range of keys has the same rows as a plain search of all rows."""

import json
from datetime import timedelta

import pytest
from django.db.models import Q
from django.utils import timezone

from tests.support.actions.builders import OPERATOR
from tests.support.actions.history import OUTBOXES, History
from tests.support.actions.jobs import finished
from tests.support.api.fixtures import api, tenants
from webhooks_app.actions.deliveries import missed, missed_counts, period_keys
from webhooks_app.actions.jobs.bulk_retry import bulk_retry
from webhooks_app.actions.jobs.recover import count_recoverable, recover
from webhooks_app.actions.retention import erase as erasure
from webhooks_app.actions.retention import erase_outbox, erase_steps
from webhooks_app.core.counts import LowerBound
from webhooks_app.db import key_ranges, keyset, time_keys
from webhooks_app.exceptions import InvalidRequest
from webhooks_app.models import Attempt, AuditEntry, Delivery, Downtime, Event, OutboxEntry
from webhooks_app.repairs import recover_all, withdraw_events

__all__ = ["api", "tenants"]

pytestmark = [pytest.mark.django_db(databases=OUTBOXES), pytest.mark.slow]


@pytest.fixture(params=[1, 3])
def history(request, monkeypatch, network, tenants):
    """A history that is much longer than a page's scan, a job's range or a list of keys."""
    network(OUTBOX_DATABASES=list(OUTBOXES))
    monkeypatch.setattr(keyset, "MAX_SCANNED_ROWS", 20)
    monkeypatch.setattr(erase_outbox, "MAX_SCANNED_ROWS", 20)
    monkeypatch.setattr(erase_outbox, "BATCH_SIZE", 8)
    monkeypatch.setattr(erase_steps, "EVENT_BATCH_SIZE", 8)
    monkeypatch.setattr(period_keys, "NEARBY_KEYS", 5)
    monkeypatch.setattr(missed, "CHUNK_SIZE", 10)
    monkeypatch.setattr(key_ranges, "INITIAL_RANGE_SIZE", 32)
    monkeypatch.setattr(key_ranges, "MAX_RANGE_SIZE", 128)
    monkeypatch.setattr(time_keys, "SAMPLE_SIZE", request.param)
    monkeypatch.setattr(time_keys, "MAX_LISTED_KEYS", 1 if request.param == 3 else 100)
    return History(request.param)


def is_in(time, since, until):
    return time is not None and (since is None or time >= since) and (until is None or time < until)


def has_event(event, since, until):
    is_due = since is not None and is_in(event.deliver_at, since, until) and event.occurred_at < since
    return is_in(event.occurred_at, since, until) or is_due


def has_emitted_event(event, since, until):
    is_due = since is not None and is_in(event.deliver_at, since, until) and event.recorded_at < since
    has_started = is_in(max(event.recorded_at, event.occurred_at), since, None)
    return (has_started and is_in(event.recorded_at, None, until)) or is_due


def has_delivery(delivery, since, until):
    is_due = since is not None and is_in(delivery.delayed_until, since, until)
    return is_in(delivery.created_at, since, until) or is_due


def format_period(since, until):
    return {name: time.isoformat() for name, time in (("since", since), ("until", until)) if time}


def follow(client, path, query, column="id"):
    """Return a column of all pages. At most two pages in a row may be empty."""
    values = []
    empty_count = 0
    cursor = {}
    while True:
        page = client.get(path, {**query, **cursor, "limit": 15}).json()
        assert "data" in page, page
        values += [row[column] for row in page["data"]]
        empty_count = 0 if page["data"] else empty_count + 1
        assert empty_count <= 2
        if page["next_cursor"] is None:
            return values
        cursor = {"cursor": page["next_cursor"]}


def list_missed(endpoint, since, until, is_selected=has_emitted_event):
    states = dict(Delivery.objects.filter(endpoint=endpoint).values_list("event_id", "state"))
    return {
        event.pk
        for event in Event.objects.all()
        if endpoint.tenant_id in (None, event.tenant_id)
        and is_selected(event, since, until)
        and states.get(event.pk, "delivered" if event.replay_of else None) in (None, "exhausted")
    }


def list_pending():
    return set(Delivery.objects.filter(state="pending").values_list("endpoint_id", "event_id"))


def test_lists_and_exports(history, api):
    platform = api("platform")
    tenant = api("tenant:a")
    events = list(Event.objects.filter(replay_of=None).order_by("-pk"))
    deliveries = list(Delivery.objects.select_related("endpoint").order_by("-event_id", "-pk"))
    audit = list(AuditEntry.objects.order_by("-pk"))
    endpoint = history.endpoints[None]
    attempts = list(Attempt.objects.filter(endpoint=endpoint).order_by("-pk"))
    for period in history.pick_periods(8):
        query = format_period(*period)
        expected = [event.public_id for event in events if is_in(event.occurred_at, *period)]
        assert follow(platform, "/events", query) == expected
        expected = [entry.public_id for entry in audit if is_in(entry.created_at, *period)]
        assert follow(platform, "/audit", query) == expected
        expected = [attempt.public_id for attempt in attempts if is_in(attempt.created_at, *period)]
        assert follow(platform, f"/webhooks/{endpoint.public_id}/attempts", query) == expected
        in_period = [delivery for delivery in deliveries if has_delivery(delivery, *period)]
        expected = [delivery.public_id for delivery in in_period if delivery.endpoint.tenant_id == "a"]
        assert follow(tenant, "/deliveries", query) == expected
        expected = [delivery.public_id for delivery in in_period]
        assert follow(platform, "/deliveries", query) == expected
        export = platform.get("/deliveries/export", {**query, "format": "jsonl"}).content
        assert sorted(json.loads(line)["id"] for line in export.splitlines()) == sorted(expected)


def test_missed_events_and_their_count(history):
    for since, until in history.pick_periods(6):
        for endpoint in (history.endpoints["a"], history.endpoints[None]):
            listed = []
            page = None
            while page is None or page.cursor:
                page = missed.list_missed_events(
                    OPERATOR, endpoint, since=since, until=until, cursor=page and page.cursor, limit=7
                )
                listed += [row.event.pk for row in page.rows]
            expected = list_missed(endpoint, since, until)
            assert sorted(listed) == sorted(list_missed(endpoint, since, until, has_event))
            assert count_recoverable(OPERATOR, endpoint, since=since, until=until) == len(expected)


@pytest.mark.parametrize("tenant_id", ["a", None])
def test_recovery_queues_more_than_its_lower_bound(history, monkeypatch, tenant_id):
    monkeypatch.setattr(missed_counts, "MAX_EXAMINED_EVENTS", 12)
    endpoint = history.endpoints[tenant_id]
    since = history.start + timedelta(days=1)
    until = history.end - timedelta(hours=12)
    expected = list_missed(endpoint, since, until)

    total = count_recoverable(OPERATOR, endpoint, since=since, until=until)
    job = finished(recover(OPERATOR, endpoint, since=since, until=until))

    assert isinstance(total, LowerBound)
    assert 0 < total < len(expected)
    assert list_pending() == {(endpoint.pk, key) for key in expected}
    assert (job.state, job.total, job.done) == ("succeeded", len(expected), len(expected))


def test_bulk_retry(history):
    since = history.start + timedelta(days=1)
    failed = Delivery.objects.filter(
        Q(event__recorded_at__gte=since) | Q(occurred_at__gte=since) | Q(delayed_until__gte=since),
        state="exhausted",
    )
    expected = set(failed.values_list("endpoint_id", "event_id"))
    finished(bulk_retry(OPERATOR, since=since))
    assert list_pending() == expected != set()


def test_recovery_of_everyone(history):
    since = history.start + timedelta(days=1.5)
    downtime = Downtime.objects.get()
    margin = timedelta(minutes=1)
    expected = set()
    for endpoint in history.endpoints.values():
        states = dict(Delivery.objects.filter(endpoint=endpoint).values_list("event_id", "state"))
        for event in Event.objects.all():
            time = max(event.recorded_at, event.occurred_at)
            was_skipped = (
                (endpoint.tenant_id, event.tenant_id, event.replay_of) == ("c", "c", None)
                and event.pk not in states
                and downtime.since - margin <= event.fanned_out_at <= downtime.until + margin
            )
            is_in_period = time >= since or is_in(event.deliver_at, since, timezone.now())
            if is_in_period and (was_skipped or states.get(event.pk) == "exhausted"):
                expected.add((endpoint.pk, event.pk))

    assert recover_all(since=since, dry_run=True).deliveries == len(expected)
    recover_all(since=since)
    assert list_pending() == expected != set()


def test_withdrawal(history):
    entries = [
        entry for alias in OUTBOXES for entry in OutboxEntry.objects.using(alias).filter(type="order.paid")
    ]
    received = Event.objects.filter(deliveries__first_delivered_at__isnull=False)
    originals = Event.objects.filter(Q(pk__in=received) | Q(pk__in=received.values("replay_of")))
    delivered = set(originals.values_list("public_id", flat=True))
    withdrawn = set()
    for since, until in history.pick_periods(6):
        selected = {entry.event_id for entry in entries if is_in(entry.recorded_at, since, until)}
        if not selected:
            with pytest.raises(InvalidRequest, match="no events match"):
                withdraw_events("order.paid", since=since, until=until)
            continue
        for dry_run in (True, False):
            result = withdraw_events("order.paid", since=since, until=until, dry_run=dry_run)
            assert (result.events, result.delivered) == (len(selected), len(selected & delivered))
        withdrawn |= selected
        marked = [OutboxEntry.objects.using(alias).exclude(cancelled_at=None) for alias in OUTBOXES]
        assert {entry.event_id for rows in marked for entry in rows} == withdrawn
    assert withdrawn


@pytest.mark.parametrize(
    "criteria",
    [
        {"tenant_id": "a"},
        {"tenant_id": "b", "subject": "order 1"},
        {"tenant_id": "c", "identity_id": "ann"},
        {"identity_id": "bob"},
    ],
    ids=lambda criteria: "-".join(criteria),
)
def test_erasure(history, criteria):
    def list_payloads(condition):
        entries = [OutboxEntry.objects.using(alias).filter(condition) for alias in OUTBOXES]
        events = Event.objects.filter(condition, outbox_alias__isnull=False)
        return sorted(entry.event_id for rows in entries for entry in rows), sorted(events.values_list("pk"))

    others = list_payloads(~Q(**criteria))
    assert all(list_payloads(Q(**criteria)))

    assert (
        finished(erasure.erase(OPERATOR, **criteria, all_tenants="tenant_id" not in criteria)).state
        == "succeeded"
    )

    assert list_payloads(Q()) == others
