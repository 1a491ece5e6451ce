"""Listing the events that an endpoint missed, without gaps or duplicates between pages."""

from datetime import timedelta
from itertools import count, product

import pytest
from django.utils import timezone

from tests.support.actions.builders import OPERATOR, make_delivery, make_endpoint, make_event, partner, tenant
from webhooks_app.actions.deliveries import missed as missed_module
from webhooks_app.actions.deliveries.missed import list_missed_events
from webhooks_app.actions.deliveries.replay import replay
from webhooks_app.actions.endpoints.lifecycle import disable
from webhooks_app.actions.jobs.recover import count_recoverable
from webhooks_app.core.states import DELIVERED, EXHAUSTED, EXPIRED, UNDELIVERED_STATES
from webhooks_app.exceptions import InvalidRequest, NotFound, PermissionDenied
from webhooks_app.models import Endpoint, Event, Partner, Tenant

pytestmark = pytest.mark.django_db

DAY = timedelta(days=1)
HOUR = timedelta(hours=1)


def old_endpoint(**values) -> Endpoint:
    row = make_endpoint(**values)
    Endpoint.objects.filter(pk=row.pk).update(created_at=timezone.now() - 20 * DAY)
    return row


def found(endpoint: Endpoint, actor=OPERATOR, **values) -> list[Event]:
    return [each.event for each in list_missed_events(actor, endpoint, **values).rows]


def all_pages(endpoint: Endpoint, **values) -> list[int]:
    keys, cursor = [], None
    for _ in count():
        page = list_missed_events(OPERATOR, endpoint, cursor=cursor, **values)
        keys += [each.event.pk for each in page.rows]
        cursor = page.cursor
        if cursor is None:
            return keys
    raise AssertionError


def test_lists_dead_and_never_queued_events_newest_first():
    row = disable(OPERATOR, old_endpoint())
    never = make_event(age=3 * HOUR)
    died = make_delivery(row, make_event(age=2 * HOUR), state=EXHAUSTED, last_error="timeout")
    make_delivery(row, state=DELIVERED), make_delivery(row)
    page = list_missed_events(tenant(), row)
    assert [(each.event.pk, each.delivery and each.delivery.pk) for each in page.rows] == [
        (died.event_id, died.pk),
        (never.pk, None),
    ]
    assert page.cursor is None


@pytest.mark.parametrize("state", sorted(UNDELIVERED_STATES))
def test_every_dead_state_counts_unless_previously_delivered(state):
    row = old_endpoint()
    make_delivery(row, state=state, first_delivered_at=timezone.now())
    died = make_delivery(row, state=state)
    assert [each.pk for each in found(row)] == [died.event_id]


def test_expired_events_are_listed_until_the_retention_cutoff():
    row = old_endpoint()
    Endpoint.objects.update(created_at=timezone.now() - 90 * DAY)
    expired = make_delivery(row, make_event(expires_at=timezone.now() - HOUR), state=EXPIRED)
    make_event(age=30.1 * DAY)
    assert [each.pk for each in found(row)] == [expired.event_id]


def test_unsubscribed_events_are_not_listed():
    row = old_endpoint(events=["order.*"], identity_ids=["a"])
    wanted = make_event(identity_id="a")
    make_event(identity_id="a", tenant_id="other")
    make_event(identity_id="a", type="invoice.sent")
    make_event(identity_id="a", environment="test")
    make_event(identity_id="a", fanned_out_at=None)
    make_event(identity_id="a", replay_of=wanted.pk)
    make_event(identity_id="b")
    make_event(identity_id="a", type="webhook.test")
    assert [each.pk for each in found(row)] == [wanted.pk]


def test_events_from_before_endpoint_creation_are_listed():
    event = make_event(age=2 * DAY)
    make_event(type="invoice.sent"), make_event(fanned_out_at=None), make_event(age=30.1 * DAY)
    row = make_endpoint(events=["order.*"])
    assert row.created_at > event.recorded_at
    assert [each.pk for each in found(row)] == [event.pk]
    assert found(row, since=timezone.now() - DAY) == []


def test_operational_events_about_the_endpoint_are_not_listed():
    row, other = old_endpoint(tenant_id=None), old_endpoint(tenant_id=None)
    new_event = make_event(type="webhook.disabled", about_endpoint_id=row.pk)
    assert found(row) == []
    assert [each.pk for each in found(other)] == [new_event.pk]


def test_partner_and_platform_endpoints_list_their_whole_scope():
    mine = make_event(partner_id="umbrella", age=2 * HOUR)
    other = make_event(tenant_id="other", age=HOUR)
    assert [each.pk for each in found(old_endpoint(partner_id="umbrella"), partner())] == [mine.pk]
    # For platform endpoints, events are listed in recording order.
    assert [each.pk for each in found(old_endpoint(tenant_id=None))] == [other.pk, mine.pk]


def test_time_range_uses_occurred_at():
    row = old_endpoint()
    _, inside, end = (make_event(age=hours * HOUR) for hours in (30, 20, 10))
    window = {"since": inside.occurred_at, "until": end.occurred_at}
    assert [each.pk for each in found(row, **window)] == [inside.pk]
    platform = old_endpoint(tenant_id=None)
    assert [each.pk for each in found(platform, **window)] == [inside.pk]


@pytest.mark.slow
@pytest.mark.parametrize("scope", [{}, {"tenant_id": None}])
def test_pages_have_no_duplicates_with_equal_timestamps(scope, monkeypatch):
    monkeypatch.setattr(missed_module, "MAX_CHUNKS", 2)
    row, now = old_endpoint(**scope), timezone.now()
    events = []
    for index in range(9):
        event = make_event(occurred_at=now - (index // 4) * HOUR, type="a.b" if index % 3 else "a.c")
        if index in (2, 5):
            make_delivery(row, event, state=DELIVERED)
        else:
            events.append(event)
    key = (lambda each: each.pk) if scope else (lambda each: (each.occurred_at, each.pk))
    expected = [each.pk for each in sorted(events, key=key, reverse=True)]
    for stretch, limit in product([1, 2, 3, 7, 100], [1, 2, 5, 100]):
        monkeypatch.setattr(missed_module, "CHUNK_SIZE", stretch)
        assert all_pages(row, limit=limit) == expected, (stretch, limit)


def test_chunk_without_matches_returns_an_empty_page_with_a_cursor(monkeypatch):
    monkeypatch.setattr(missed_module, "CHUNK_SIZE", 2)
    monkeypatch.setattr(missed_module, "MAX_CHUNKS", 1)
    row = old_endpoint()
    oldest = make_event(age=9 * HOUR)
    for hours in range(1, 5):
        make_delivery(row, make_event(age=hours * HOUR), state=DELIVERED)
    page = list_missed_events(OPERATOR, row)
    assert page.rows == []
    assert page.cursor is not None
    assert all_pages(row) == [oldest.pk]


@pytest.mark.parametrize(("mine", "others"), [("live", "test"), ("test", "live")])
def test_other_environment_is_not_scanned(mine, others, monkeypatch):
    monkeypatch.setattr(missed_module, "CHUNK_SIZE", 2)
    monkeypatch.setattr(missed_module, "MAX_CHUNKS", 1)
    row = old_endpoint(environment=mine)
    event = make_event(environment=mine, age=9 * HOUR)
    for hours in range(1, 5):
        make_event(environment=others, age=hours * HOUR)
    page = list_missed_events(OPERATOR, row)
    assert ([each.event.pk for each in page.rows], page.cursor) == ([event.pk], None)


def test_platform_scan_stops_before_the_time_range(monkeypatch):
    monkeypatch.setattr(missed_module, "CHUNK_SIZE", 2)
    row = old_endpoint(tenant_id=None)
    for days in (9, 8, 7, 6, 5):
        make_event(age=days * DAY)
    late = make_event(age=HOUR)
    page = list_missed_events(OPERATOR, row, since=timezone.now() - DAY)
    assert ([each.event.pk for each in page.rows], page.cursor) == ([late.pk], None)


@pytest.mark.parametrize(
    ("values", "path"),
    [
        ({"since": "yesterday"}, "since"),
        ({"since": timezone.now(), "until": timezone.now() - DAY}, "until"),
        ({"cursor": "x"}, "cursor"),
        ({"cursor": "1.2.3"}, "cursor"),
        ({"cursor": "999999999999999999.1"}, "cursor"),
    ],
)
def test_invalid_requests_are_rejected(values, path):
    with pytest.raises(InvalidRequest) as caught:
        list_missed_events(OPERATOR, make_endpoint(), **values)
    assert [each for each, _ in caught.value.errors] == [path]


def test_permissions():
    row = make_endpoint()
    with pytest.raises(NotFound):
        list_missed_events(tenant("other"), row)
    with pytest.raises(PermissionDenied):
        list_missed_events(tenant(permissions=frozenset({"events:write"})), row)


def test_the_shorter_retention_of_a_tenant_holds_for_its_endpoints():
    Tenant.objects.create(id="acme", retention_days=1)
    row = old_endpoint()
    make_event(age=1.1 * DAY)
    assert found(row) == []


def test_a_new_partner_sees_none_of_its_predecessors_events():
    Tenant.objects.create(id="acme", partner_id=Partner.objects.create(id="umbrella").pk)
    row = old_endpoint()
    make_event(partner_id="predecessor")
    mine = make_event(partner_id="umbrella")
    assert [each.pk for each in found(row, partner())] == [mine.pk]
    assert len(found(row, tenant())) == 2
    # The counts of a replay or recovery do not reveal them either.
    since = timezone.now() - DAY
    assert count_recoverable(partner(), row, since=since) == 1
    assert replay(partner(), row, since=since).queued == 1
    assert count_recoverable(tenant(), row, since=since) == 1
