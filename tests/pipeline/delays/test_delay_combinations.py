"""Delayed events and debouncing together with the other features of an endpoint."""

import json
from datetime import UTC, date, datetime, timedelta, timezone
from zoneinfo import ZoneInfo

import pytest

from tests.support.pipeline import receiver as scripts
from tests.support.pipeline.delays import OPERATOR, account_of, later, outcomes
from tests.support.pipeline.driving import ALIAS, check_invariants, committed, tick
from tests.support.pipeline.factories import EndpointFactory, TenantFactory, emit_for
from tests.support.pipeline.receiver import reply
from webhooks_app import cancel_event, endpoints
from webhooks_app.actions.endpoints.lifecycle import delete_endpoint, disable, enable, pause, resume
from webhooks_app.actions.endpoints.update import update_endpoint
from webhooks_app.actions.jobs.recover import recover
from webhooks_app.actions.retention.prune import prune
from webhooks_app.db.transactions import db_now
from webhooks_app.exceptions import Conflict, InvalidEvent
from webhooks_app.models import Tenant
from webhooks_app.ops.undelivered.stalls import find_stalls
from webhooks_app.worker.jobs import run_jobs

pytestmark = [committed, pytest.mark.usefixtures("wait")]
orderings = pytest.mark.parametrize("ordering", ["none", "fifo", "subject"])


@pytest.fixture
def publish(wait):
    def emit_and_fan_out(**values):
        (ref,) = emit_for("a", **values)
        wait(seconds=0)
        return ref.id

    return emit_and_fan_out


@orderings
@pytest.mark.parametrize("hours", [1, 30], ids=["ends before", "ends after"])
def test_pause(receiver, wait, publish, ordering, hours):
    endpoint = EndpointFactory(tenant_id="a", ordering=ordering, policy_overrides={"window": 3_600})
    event_id = publish(deliver_at=later(hours=2))
    pause(OPERATOR, endpoint)
    wait(seconds=0)
    wait(hours=hours)
    resume(OPERATOR, endpoint)
    wait(seconds=0)
    assert receiver.ids() == [event_id] * (hours > 2)
    assert find_stalls(db_now(ALIAS)) == []
    wait(hours=1)
    assert receiver.ids() == [event_id]


@pytest.mark.slow
@orderings
def test_event_that_becomes_due_while_disabled_is_missed(receiver, wait, publish, ordering):
    endpoint = EndpointFactory(tenant_id="a", ordering=ordering)
    event_id = publish(deliver_at=later(days=2))
    disable(OPERATOR, endpoint)
    wait(days=1)
    assert account_of(endpoint).missed == 0
    wait(days=1)
    assert account_of(endpoint).missed == 1
    enable(OPERATOR, endpoint)
    recover(OPERATOR, endpoint, since=account_of(endpoint).missed_since)
    run_jobs()
    wait(seconds=0)
    assert receiver.ids() == [event_id]


def test_deleting_the_endpoint_finishes_the_delivery(receiver, wait, publish):
    endpoint = EndpointFactory(tenant_id="a")
    event_id = publish(deliver_at=later(days=2))
    delete_endpoint(OPERATOR, endpoint)
    prune()
    assert outcomes(event_id) == [("dead_lettered", "endpoint_deleted")]
    assert cancel_event(event_id, tenant="a")
    wait(days=3)
    assert receiver.ids() == []


def test_new_url_gets_the_event_at_its_time(receiver, wait, publish, configure):
    configure(STATIC_HOSTS={"*.hooks.test": ["127.0.0.1"]}, ALLOW_NETWORKS=["127.0.0.0/8"])
    endpoint = EndpointFactory(tenant_id="a")
    publish(deliver_at=later(hours=2))
    url = "https://new.hooks.test/"
    with pytest.raises(Conflict):
        update_endpoint(OPERATOR, endpoint, {"url": url})
    update_endpoint(OPERATOR, endpoint, {"url": url, "retarget_pending": True})
    wait(hours=1)
    assert receiver.requests == []
    wait(hours=1)
    assert [request.url for request in receiver.requests] == [url]


def test_shortened_retention_ends_the_delivery(receiver, wait, publish):
    TenantFactory(id="a")
    EndpointFactory(tenant_id="a")
    event_id = publish(deliver_at=later(days=10))
    Tenant.objects.update(retention_days=2)
    wait(days=3)
    prune()
    assert outcomes(event_id) == [("expired", "event_unavailable")]
    wait(days=8)
    assert receiver.ids() == []


@pytest.fixture
def create_bucket(receiver, configure, monkeypatch):
    """Return a function that creates a debouncing endpoint which stores a batch every minute."""
    configure(
        DESTINATIONS=["s3"], STATIC_HOSTS={"s3.hooks.test": ["127.0.0.1"]}, ALLOW_NETWORKS=["127.0.0.0/8"]
    )
    monkeypatch.setattr(scripts, "OK", reply(etag='"a"'))
    return lambda ordering: endpoints.create(
        "s3://s3.hooks.test/bucket/events?region=eu-west-1&every=60",
        ["*"],
        "a",
        ordering=ordering,
        debounce={"quiet_seconds": 5},
        authentication={"login": {"username": "key", "password": "secret"}},
    )


def read_batches(receiver):
    return [[json.loads(line)["id"] for line in request.body.splitlines()] for request in receiver.requests]


@orderings
def test_batch_has_the_newest_events_in_order(receiver, wait, publish, create_bucket, ordering):
    create_bucket(ordering)
    publish(type="order.updated", subject="1")
    newest = [publish(type=f"order.{action}", subject="1") for action in ("updated", "deleted")]
    delayed = publish(deliver_at=later(seconds=20))
    wait(seconds=21)
    wait(seconds=60)
    (batch,) = read_batches(receiver)
    batch.remove(delayed)
    assert batch == newest
    check_invariants()


@pytest.mark.slow
@orderings
def test_busy_subject_does_not_postpone_its_batch(receiver, wait, publish, create_bucket, ordering):
    create_bucket(ordering)
    for _ in range(9):
        publish(subject="1")
        wait(seconds=10)
    assert len(receiver.requests) == 1


@pytest.mark.slow
@orderings
def test_retried_batch_keeps_its_events(receiver, wait, publish, create_bucket, monkeypatch, ordering):
    create_bucket(ordering)
    first = [publish(subject="1"), publish(subject="2")]
    wait(seconds=6)
    with monkeypatch.context() as patch:
        patch.setattr(scripts, "OK", reply(503))
        wait(seconds=60)
    newer = publish(subject="1")
    wait(minutes=10)
    wait(minutes=10)
    assert read_batches(receiver) == [first, first, [newer]]


@pytest.mark.slow
@orderings
def test_pull_endpoint(wait, publish, configure, ordering):
    configure(PULL_ENDPOINTS=True, PULL_ACK_SECONDS=60)
    endpoint, *_ = endpoints.create_pull(["*"], "a", ordering=ordering, debounce={"quiet_seconds": 10})

    def pull(*, ack=True):
        messages = endpoints.pull(endpoint)
        if ack and messages:
            endpoints.ack(endpoint, [message.id for message in messages])
        return [message.headers["webhook-id"] for message in messages]

    delayed, cancelled = (publish(deliver_at=later(hours=2)) for _ in range(2))
    publish(subject="1")
    unacknowledged = publish(subject="1")
    assert pull() == []
    wait(seconds=11)
    assert pull(ack=False) == [unacknowledged]
    newest = [publish(subject="1"), publish(type="order.deleted", subject="1")]
    wait(seconds=11)
    assert pull() == []
    cancel_event(cancelled, tenant="a")
    wait(seconds=60)
    assert pull() == newest
    wait(hours=1)
    tick()
    assert (pull(), account_of(endpoint).pending) == ([], 0)
    wait(hours=1)
    assert pull() == [delayed]
    check_invariants()


@pytest.mark.parametrize(
    "zone", [timezone(timedelta(hours=14)), timezone(timedelta(hours=-9.5)), ZoneInfo("Europe/Berlin")]
)
def test_time_zones(receiver, wait, publish, zone):
    EndpointFactory(tenant_id="a")
    event_id = publish(deliver_at=later(hours=2).astimezone(zone))
    assert cancel_event(publish(deliver_at=later(minutes=1).astimezone(zone)), tenant="a")
    wait(minutes=119)
    assert receiver.ids() == []
    wait(minutes=1)
    assert receiver.ids() == [event_id]


@pytest.mark.parametrize(
    "value",
    [
        date(2100, 1, 1),
        timedelta(hours=1),
        1_900_000_000,
        False,
        datetime.max.replace(tzinfo=timezone(timedelta(hours=-12))),
    ],
)
def test_other_values_are_rejected(value):
    with pytest.raises(InvalidEvent, match="deliver_at"):
        emit_for("a", deliver_at=value)


@pytest.mark.parametrize("zone", [UTC, timezone(timedelta(hours=12))])
def test_earliest_time_has_no_effect(receiver, publish, zone):
    EndpointFactory(tenant_id="a")
    event_id = publish(deliver_at=datetime.min.replace(tzinfo=zone))
    assert receiver.ids() == [event_id]
