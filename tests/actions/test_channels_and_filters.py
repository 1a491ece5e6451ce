"""Channels and payload filters select the same events in fan-out, replays, recovery and the missed list."""

from datetime import timedelta
from decimal import Decimal

import pytest
from django.core.management import call_command
from django.db import transaction
from django.utils import timezone

from tests.support.actions.builders import OPERATOR
from webhooks_app import create_endpoint, emit, endpoints, event_type
from webhooks_app.actions.deliveries.missed import list_missed_events
from webhooks_app.actions.retention.erase import erase
from webhooks_app.exceptions import ActionError, InvalidEvent, InvalidRequest
from webhooks_app.models import Delivery, Event, Job, OutboxEntry
from webhooks_app.worker import inline

pytestmark = pytest.mark.django_db
LARGE = {"data.total": {"$gte": 100}}
ORDER = {
    "total": Decimal("12.50"),
    "count": 1,
    "paid": True,
    "note": None,
    "tags": [],
    "a.b": 2,
    "id": 2**63 + 1,
    "day": "2026-03-01",
    "at": "2026-03-01T12:00:00.250Z",
    "lines": [{"sku": "book-1", "price": 0.1}, {"sku": "pen-2", "price": 9}],
}


@pytest.fixture
def create(receiver, network):
    network(REQUIRE_HTTPS=False, EXTRA_PORTS=[receiver.port])
    url = f"http://hooks.customer.com:{receiver.port}/in"
    return lambda **options: create_endpoint(url, ["order.*"], tenant="acme", **options).endpoint


def record(data=None, tenant="acme", **options):
    with transaction.atomic(using=options.get("using")):
        return emit("order.paid", data or {}, tenant=tenant, **options).id


def queued(endpoint):
    inline.fan_out()
    return list(
        Delivery.objects.filter(endpoint=endpoint)
        .order_by("event")
        .values_list("event__public_id", flat=True)
    )


def missed(endpoint):
    page = list_missed_events(OPERATOR, endpoint, limit=1)
    rows = [*page.rows]
    while page.cursor:
        page = list_missed_events(OPERATOR, endpoint, limit=1, cursor=page.cursor)
        rows += page.rows
    return [row.event.public_id for row in reversed(rows)]


@pytest.mark.parametrize("options", [{"channels": ["eu", 7]}, {"filter": LARGE}])
def test_every_stage_selects_the_same_events(create, receiver, options):
    live, unfiltered = create(**options), create(channels=[], filter={})
    wanted = [record({"total": 100}, channels=["us", "eu", "7"], owner=("order", 1))]
    others = [record(), record({"total": 99}, channels=["EU", "eu-west", "77"])]
    wanted.append(record({"total": "250.00"}, channels=[7]))
    record({"total": 100}, tenant="other", channels=["eu"])
    assert queued(live) == wanted
    assert sorted(queued(unfiltered)) == sorted(wanted + others)
    assert missed(live) == []

    late, since = create(**options), timezone.now() - timedelta(hours=1)
    assert missed(late) == wanted
    assert endpoints.recover(late, since=since).total == 2
    inline.run_jobs()
    assert queued(late) == wanted
    inline.run()

    receiver.posts.clear()
    result = endpoints.replay(live, wanted + others)
    inline.run()
    assert [(each.event_id, each.reason) for each in result.skipped] == [
        (each, "not_subscribed") for each in others
    ]
    assert {headers["webhook-id"] for headers, _ in receiver.requests} == set(wanted)
    assert endpoints.replay(live, since=since, webhook_id="new").queued == 2


def test_erasure_by_channel(create):
    kept = record({"total": 100}, channels=["EU", "eu-west"])
    erased = record({"total": 100}, channels=["us", "eu"])
    inline.fan_out()
    record(channels=["eu"])
    call_command("webhooks_erase", channel="eu", all_tenants=True, yes=True)
    assert [entry.event_id for entry in OutboxEntry.objects.all()] == [kept]
    assert "channel" not in Job.objects.get().params
    endpoint = create(filter=LARGE)
    assert missed(endpoint) == [kept]
    assert endpoints.replay(endpoint, [erased]).skipped[0].reason == "event_unavailable"


@pytest.mark.parametrize("channels", ["eu", [""], ["a,b"], ["a\x00b"], [None], ["x" * 129], list(range(11))])
def test_invalid_channels_are_rejected(create, channels):
    with pytest.raises(InvalidEvent, match="channels"):
        record(channels=channels)
    with pytest.raises(InvalidRequest, match="channels"):
        create(channels=channels)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("matching", "other"),
    [
        ({"data.count": 1.0}, {"data.count": True}),
        ({"data": {"paid": True}}, {"data": {"paid": 1}}),
        ({"data.note": None}, {"data.missing": None}),
        ({"data.id": 2**63 + 1}, {"data.id": 2**63}),
        ({"data.a.b": {"$in": [1, 2]}}, {"data.a.b": {"$nin": [1, 2]}}),
        ({"data.missing": {"$ne": 1}}, {"data.lines.sku": {"$ne": "pen-2"}}),
        ({"data.total": {"$gt": "9", "$lte": 12.5}}, {"data.total": {"$lt": 12.5}}),
        ({"data.lines.price": {"$lte": "0.1"}}, {"data.lines.price": {"$gt": 9}}),
        ({"data.day": {"$gte": "2026-02-01"}}, {"data.day": {"$gte": 0}}),
        ({"data.lines.sku": {"$startsWith": "pen-"}}, {"data.lines.sku": {"$startsWith": ".*"}}),
        ({"data.at": {"$gte": "2026-03-01T12:00:00Z"}}, {"data.at": {"$lt": "2026-03-01T13:00+02:00"}}),
        ({"data.at": {"$gte": "2026-03-01"}}, {"data.day": {"$gt": "2026-03-02T00:00:00Z"}}),
        ({"data.tags": {"$exists": True}}, {"data.note": {"$exists": False}}),
        ({"$or": [LARGE, {"type": "order.paid"}]}, {"$and": [LARGE, {"type": "order.paid"}]}),
        ({"$not": LARGE}, {"tenant_id": {"$not": {"$eq": "acme"}}}),
    ],
)
def test_operators(create, matching, other):
    endpoint = create(filter=matching)
    event_id = record(ORDER)
    assert queued(endpoint) == [event_id]
    endpoints.update(endpoint, filter=other)
    record(ORDER)
    assert queued(endpoint) == [event_id]


def nest(depth):
    return {"$not": nest(depth - 1)} if depth else LARGE


@pytest.mark.parametrize(
    ("value", "path"),
    [
        ([], ""),
        ({"total": 1}, "/total"),
        ({"$eq": 1}, "/$eq"),
        ({"data.a ": 1}, "/data.a "),
        ({"data.lines[0].sku": 1}, "/data.lines[0].sku"),
        ({"data.lines.*.sku": 1}, "/data.lines.*.sku"),
        ({"data.total.$gte": 1}, "/data.total.$gte"),
        ({"data.a": [1]}, "/data.a"),
        ({"data.a": "\x00"}, "/data.a"),
        ({"data.a": {"$in": [1, float("nan")]}}, "/data.a/$in/1"),
        ({"$or": [LARGE, {"data.a": {"$regex": "a"}}]}, "/$or/1/data.a/$regex"),
        ({"$and": []}, "/$and"),
        ({"$or": [LARGE] * 51}, "/$or/50/data.total/$gte"),
        ({"data.a": "x" * 8_192}, ""),
        (nest(20), "/$not" * 10),
    ],
)
def test_invalid_filter_is_rejected_with_its_path(create, value, path):
    with pytest.raises(InvalidRequest) as raised:
        create(filter=value)
    assert [found for found, _ in raised.value.errors] == [f"filter{path}"]


def test_filter_sees_only_the_fields_that_are_sent(create, settings):
    settings.WEBHOOKS = {**settings.WEBHOOKS, "REDACT": {"*": {"day": "drop", "count": "hash"}}}
    hidden = [
        create(filter={"data.day": {"$exists": True}}),
        create(filter={"data.count": 1}),
        create(filter={"data.paid": True}, payload_mode="snapshot", fields=["total"]),
    ]
    visible = create(filter={"data.paid": True})
    assert [record(ORDER)] == queued(visible)
    assert [queued(each) + missed(each) for each in hidden] == [[], [], []]


def test_filter_sees_a_personal_field_only_after_the_owner_opts_in(create):
    event_type("order.paid", description="An order was paid.", personal=["buyer.email"])
    endpoint = create(filter={"data.buyer.email": {"$startsWith": "a"}})
    since = timezone.now() - timedelta(hours=1)
    ids = [record({"buyer": {"email": "a@example.com"}}), record({"buyer.email": "a@example.com"})]
    assert queued(endpoint) == missed(endpoint) == []
    assert endpoints.replay(endpoint, ids).queued == 0
    assert endpoints.recover(endpoint, since=since).total == 0
    inline.run_jobs()
    assert queued(endpoint) == []

    endpoint = endpoints.update(endpoint, payload_mode="fat", acknowledged_fields=["order.paid:buyer.email"])
    assert missed(endpoint) == ids
    assert [record({"buyer": {"email": "al@example.com"}})] == queued(endpoint)


@pytest.mark.django_db(databases=["default", "second"], transaction=True)
def test_filter_reads_a_separate_outbox(create, settings):
    settings.WEBHOOKS = {**settings.WEBHOOKS, "OUTBOX_DATABASES": ["default", "second"]}
    endpoint = create(filter=LARGE)
    wanted, _ = (record({"total": total}, using="second") for total in (100, 1))
    assert queued(endpoint) == [wanted]
    late = create(filter=LARGE)
    assert missed(late) == [wanted]
    Event.objects.update(outbox_alias="offline")
    with pytest.raises(ActionError, match="temporarily unavailable"):
        missed(late)


def convert(event_type, data, source, target):
    assert OutboxEntry.objects.exists()  # A converter can use the ORM.
    return {"total": data["amount"]}


@pytest.mark.django_db(transaction=True)
def test_filter_sees_converted_data_and_a_converter_error_loses_nothing(create, settings):
    endpoint = create(filter=LARGE, api_version="latest")
    settings.WEBHOOKS = {
        **settings.WEBHOOKS,
        "API_VERSION": "next",
        "PAYLOAD_CONVERTER": f"{__name__}.convert",
    }
    wanted, _, unconvertible = record({"amount": 100}), record({"amount": 1}), record()
    assert queued(endpoint) == [wanted, unconvertible]


def test_filter_applies_to_operational_events(create, receiver):
    failing = create()
    watchers = [
        create_endpoint(
            failing.url, ["webhook.disabled"], platform=True, filter={"data.webhook_id": name}
        ).endpoint
        for name in (failing.public_id, "another")
    ]
    receiver.status = 410
    record()
    inline.run()
    assert [len(queued(each)) for each in watchers] == [1, 0]


def test_filter_applies_to_a_large_batch(create):
    endpoint = create(filter=LARGE, channels=["1", "2"])
    ids = {total: record({"total": total}, channels=[total % 3]) for total in range(180)}
    assert queued(endpoint) == [key for total, key in ids.items() if total >= 100 and total % 3]


def test_stored_erasure_with_a_prefix_in_its_cutoff_is_run(db):
    kept = record(channels=["us"])
    record(channels=["eu"])
    job = erase(OPERATOR, channel="eu", all_tenants=True)
    Job.objects.update(params={**job.params, "before": f"channel:{job.params['before']}"})
    inline.run_jobs()
    assert [entry.event_id for entry in OutboxEntry.objects.all()] == [kept]
