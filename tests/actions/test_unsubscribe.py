"""Narrowing a subscription cancels the pending deliveries that no longer match it."""

import json
from datetime import timedelta

import pytest
from django.db import connection, transaction
from django.test.utils import CaptureQueriesContext
from django.utils import timezone

from tests.support.actions.builders import OPERATOR, make_delivery, make_endpoint, make_event
from tests.support.actions.jobs import counts, finished, one_batch
from tests.support.pages.admin import fields_of, settings_url
from tests.support.pages.portal import text_of
from tests.support.pages.portal_fixtures import _resolver, visitor
from tests.support.pipeline.driving import check_invariants, claim, in_threads, run_pipeline, send
from tests.support.pipeline.fixtures import clock, receiver, wait, wakes
from tests.support.pipeline.pulling import Consumer, make_api, numbers
from tests.support.pipeline.receiver import OK, reply
from webhooks_app import emit, endpoints
from webhooks_app.actions.deliveries.replay import replay
from webhooks_app.actions.jobs.job import cancel_job
from webhooks_app.actions.jobs.recover import count_recoverable, recover
from webhooks_app.models import Delivery, Event, Job
from webhooks_app.pipeline.fan_out import batch
from webhooks_app.worker import inline

__all__ = ["_resolver", "clock", "receiver", "visitor", "wait", "wakes"]

pytestmark = pytest.mark.django_db

NARROWINGS = {
    "types": {"events": ["order.paid"]},
    "identities": {"identity_ids": ["paid"]},
    "channels": {"channels": ["paid"]},
    "filter": {"filter": {"data": {"kind": "paid"}}},
}
CANCELLED = ("cancelled", "unsubscribed")


@pytest.fixture(autouse=True)
def _environment(_resolver, network, receiver, wait, wakes):
    network(
        STATIC_HOSTS={"hooks.customer.com": ["127.0.0.1"]},
        ALLOW_NETWORKS=["127.0.0.0/8"],
        PULL_ENDPOINTS=True,
        UNPROVEN_RATE_LIMIT=None,
    )


@pytest.fixture
def small_batches(monkeypatch):
    monkeypatch.setattr("webhooks_app.actions.jobs.unsubscribe.BATCH_SIZE", 2)


def publish(*kinds, **options):
    """Emit and fan out an event of each kind, which is in its type, identity, channel and data."""
    ids = []
    with transaction.atomic():
        for kind in kinds:
            attributes = {"tenant": "acme", "identity": kind, "channels": [kind], **options}
            ids.append(emit(f"order.{kind}", {"kind": kind, "n": kind}, **attributes).id)
    inline.fan_out()
    return ids


def update(endpoint, changes=NARROWINGS["types"]):
    response = make_api().patch(f"/webhooks/{endpoint.public_id}", changes)
    assert response.status_code == 200, response.content
    return response.json()


def states(kind="viewed"):
    return list(Delivery.objects.filter(event__type=f"order.{kind}").values_list("state", "last_error"))


def received(receiver):
    """Return and forget the kinds of the events that were sent, also in batches."""
    bodies = [json.loads(request.body) for request in receiver.requests]
    receiver.requests.clear()
    return [event["data"]["kind"] for body in bodies for event in (body if type(body) is list else [body])]


def reject_views(request):
    return reply(400) if b"order.viewed" in request.body else OK


def count_missed(endpoint):
    return make_api().get(f"/webhooks/{endpoint.public_id}/health").json()["undelivered"]["missed"]


@pytest.mark.parametrize("narrowing", NARROWINGS)
@pytest.mark.parametrize("has_job", [False, True])
@pytest.mark.parametrize(
    "options",
    [{}, {"ordering": "fifo"}, {"batch": {"max_events": 10, "max_seconds": 1}}],
    ids=["plain", "fifo", "batch"],
)
def test_only_matching_events_are_sent(request, receiver, clock, narrowing, has_job, options):
    if has_job:
        request.getfixturevalue("small_batches")
    endpoint = make_endpoint(**options)
    publish("viewed", "paid", "viewed", "viewed", "paid", "viewed")
    response = update(endpoint, NARROWINGS[narrowing])
    for _ in range(3):  # No job runs meanwhile.
        run_pipeline()
        clock.advance(seconds=2)
    assert received(receiver) == ["paid", "paid"]
    assert states() == [CANCELLED] * 4
    assert response["cancelled_deliveries"] == (1 if has_job else 4)
    assert response["cancellation_job_id"] == (Job.objects.get().public_id if has_job else None)
    assert count_missed(endpoint) == 0
    check_invariants()


def test_rejected_type_releases_its_ordering_group(receiver, wait):
    endpoint = make_endpoint(ordering="fifo", policy_overrides={"waits": [3600]})
    receiver.always(endpoint, reject_views)
    publish("viewed", "viewed", "paid")
    wait(seconds=1)
    assert received(receiver) == ["viewed"]
    update(endpoint)
    wait(seconds=1)
    assert received(receiver) == ["paid"]


@pytest.mark.parametrize("has_job", [False, True])
def test_failures_of_canceled_deliveries_do_not_disable(request, receiver, wait, has_job):
    if has_job:
        request.getfixturevalue("small_batches")
    auto_disable = {"failures": 10, "span": 86_400}
    endpoint = make_endpoint(policy_overrides={"auto_disable": auto_disable})
    receiver.always(endpoint, reject_views)
    publish(*["viewed"] * 12)
    for _ in range(6):
        wait(minutes=10)
    assert received(receiver)
    update(endpoint)
    wait(hours=31)
    assert received(receiver) == []
    receiver.script(endpoint, reply(500))
    publish("paid")
    wait(seconds=1)
    wait(minutes=1)
    assert states("paid") == [("delivered", "")]


@pytest.mark.parametrize("has_job", [False, True])
def test_failures_of_other_events_still_count(request, receiver, wait, has_job):
    if has_job:
        request.getfixturevalue("small_batches")
    endpoint = make_endpoint()
    receiver.always(endpoint, reply(500))
    for kinds in (["viewed"], ["paid"] * 3):
        publish(*kinds)
        wait(seconds=1)
    update(endpoint)
    assert endpoints.get(endpoint).state.consecutive_failures == 4


@pytest.mark.parametrize("ordering", ["none", "fifo"])
@pytest.mark.parametrize("waits", [[], [3600]], ids=["last attempt", "first attempt"])
def test_failed_request_in_flight_is_not_retried(receiver, wait, ordering, waits):
    endpoint = make_endpoint(ordering=ordering, policy_overrides={"waits": waits})
    receiver.always(endpoint, reject_views)
    publish("viewed")
    record = send(claim(endpoint))
    publish("paid")
    assert update(endpoint)["cancelled_deliveries"] == 0
    record()
    assert states() == [CANCELLED]
    assert endpoints.get(endpoint).state.consecutive_failures == 0
    wait(seconds=1)
    assert received(receiver) == ["viewed", "paid"]
    assert not Event.objects.filter(type="webhook.attempt_exhausted").exists()
    check_invariants()


def test_successful_request_in_flight_is_recorded():
    endpoint = make_endpoint()
    publish("viewed")
    record = send(claim(endpoint))
    update(endpoint)
    record()
    assert states() == [("delivered", "")]


def test_delivery_of_a_crashed_worker_is_not_sent(receiver, wait):
    endpoint = make_endpoint()
    publish("viewed")
    claim(endpoint)
    update(endpoint)
    wait(hours=1)
    assert (received(receiver), states()) == ([], [CANCELLED])


@pytest.mark.django_db(transaction=True)
@pytest.mark.parametrize("narrowing", ["types", "filter"])
def test_fan_out_that_read_the_old_subscription(receiver, monkeypatch, narrowing):
    if connection.vendor != "postgresql":
        pytest.skip("needs PostgreSQL")
    endpoint = make_endpoint()
    write_events = batch.write_events

    def update_and_write(*arguments):
        in_threads(lambda: update(endpoint, NARROWINGS[narrowing]))
        write_events(*arguments)

    monkeypatch.setattr(batch, "write_events", update_and_write)
    publish("viewed", "paid")
    run_pipeline()
    assert (received(receiver), states()) == (["paid"], [CANCELLED])


def test_delayed_and_debounced_deliveries_are_canceled():
    endpoint = make_endpoint(debounce={"quiet_seconds": 60, "max_seconds": 600})
    publish("viewed", subject="order/1")
    publish("viewed", deliver_at=timezone.now() + timedelta(days=1))
    assert update(endpoint)["cancelled_deliveries"] == 2
    assert states() == [CANCELLED] * 2


@pytest.mark.usefixtures("small_batches")
def test_pull_endpoint_offers_only_matching_events(wait):
    consumer = Consumer()
    publish("viewed", "viewed")
    failed, timed_out = consumer.pull()
    publish("viewed", "viewed", "paid")
    update(consumer.endpoint)
    cancel_job(OPERATOR, Job.objects.get())
    assert consumer.nack([failed])
    messages = consumer.pull()
    assert numbers(messages) == ["paid"]
    consumer.ack(messages)
    wait(minutes=30)
    assert consumer.pull() == []
    assert consumer.ack([timed_out]) == []
    assert states() == [CANCELLED] * 4


def test_deliveries_that_need_no_subscription_stay():
    endpoint = make_endpoint()
    make_delivery(endpoint, make_event(type="order.viewed"), dead_letter='{"webhookid": "whk_1"}')
    make_delivery(endpoint, make_event(type="webhook.test"))
    make_delivery(endpoint, make_event(type="webhook.attempt_exhausted", about_endpoint_id=endpoint.pk))
    make_delivery(make_endpoint(), make_event(type="order.viewed"))
    assert update(endpoint)["cancelled_deliveries"] == 0
    assert len(claim(endpoint).deliveries) == 3
    assert set(Delivery.objects.values_list("state", flat=True)) == {"pending"}


@pytest.mark.usefixtures("small_batches")
def test_job_follows_the_current_subscription(receiver):
    endpoint = make_endpoint()
    endpoints.pause(endpoint)
    publish("viewed", "viewed", "viewed", "sent", "sent", "viewed", "viewed", "sent", "paid")
    assert update(endpoint, {"events": ["order.paid", "order.sent"]})["cancelled_deliveries"] == 2
    job = one_batch(Job.objects.get())
    assert job.done == 1
    assert update(endpoint)["cancellation_job_id"] == job.public_id
    assert update(endpoint, {"events": ["order.paid", "order.viewed"]})["cancellation_job_id"] is None
    assert counts(finished(job))[0] == "succeeded"
    assert states("sent") == [CANCELLED] * 3
    endpoints.resume(endpoint)
    run_pipeline()
    assert sorted(received(receiver)) == ["paid", "viewed", "viewed"]
    assert Job.objects.count() == 1


@pytest.mark.usefixtures("small_batches")
def test_backlog_of_a_disabled_endpoint_is_not_missed():
    endpoint = make_endpoint()
    publish(*["viewed"] * 5)
    update(endpoint, {**NARROWINGS["types"], "enabled": False})
    run_pipeline()
    assert states() == [CANCELLED] * 5


@pytest.mark.parametrize("method", ["replay", "recover"])
def test_events_can_be_sent_after_subscribing_again(receiver, method):
    endpoint = make_endpoint()
    since = timezone.now() - timedelta(minutes=1)
    ids = publish("viewed")

    def resend():
        if method == "replay":
            replay(OPERATOR, endpoint, event_ids=ids)
        else:
            finished(recover(OPERATOR, endpoint, since=since))

    update(endpoint)
    resend()
    assert states() == [CANCELLED]
    update(endpoint, {"events": ["*"]})
    assert count_missed(endpoint) == 0
    resend()
    assert states() == [("pending", "")]
    run_pipeline()
    assert received(receiver) == ["viewed"]


def test_delayed_event_is_recovered_before_its_time(receiver, wait):
    endpoint = make_endpoint()
    since = timezone.now() - timedelta(minutes=1)
    publish("viewed", deliver_at=timezone.now() + timedelta(days=1))
    update(endpoint)
    update(endpoint, {"events": ["*"]})
    assert finished(recover(OPERATOR, endpoint, since=since)).done == 1
    wait(hours=23)
    assert received(receiver) == []
    wait(hours=2)
    assert received(receiver) == ["viewed"]


def test_recovery_leaves_no_debounced_event_to_recover(wait):
    endpoint = make_endpoint(debounce={"quiet_seconds": 60, "max_seconds": 600})
    since = timezone.now() - timedelta(minutes=1)
    publish("viewed", "viewed", subject="order/1")
    update(endpoint)
    update(endpoint, {"events": ["*"]})
    finished(recover(OPERATOR, endpoint, since=since))
    wait(minutes=5)
    assert sorted(states()) == [("cancelled", "superseded"), ("delivered", "")]
    assert count_recoverable(OPERATOR, endpoint, since=since) == 0


def test_later_events_need_no_further_query(clock):
    narrowed = make_endpoint()
    other = make_endpoint()
    update(narrowed, NARROWINGS["filter"])
    clock.advance(hours=1)
    publish("paid")
    totals = []
    for endpoint in (narrowed, other):
        with CaptureQueriesContext(connection) as queries:
            assert claim(endpoint).deliveries
        totals.append(len(queries))
    assert totals[0] <= totals[1]


def test_python_api_reports_the_count():
    endpoint = make_endpoint(external_id="crm")
    publish("viewed", "sent", "sent")
    updated = endpoints.update(endpoint, event_types=["order.paid", "order.sent"])
    saved = endpoints.update_or_create(endpoint.url, ["order.paid"], "acme", external_id="crm")
    assert (updated.cancelled_deliveries, saved.endpoint.cancelled_deliveries) == (1, 2)


@pytest.mark.parametrize("has_job", [False, True])
@pytest.mark.parametrize("interface", ["portal", "admin"])
def test_pages_report_the_count(request, admin_client, visitor, interface, has_job):
    if has_job:
        request.getfixturevalue("small_batches")
    endpoint = make_endpoint()
    publish("viewed", "viewed", "viewed")
    client = visitor("jo@acme") if interface == "portal" else admin_client
    url = f"/portal/{endpoint.public_id}/settings/" if interface == "portal" else settings_url(endpoint.pk)
    fields = fields_of(client.get(url).text, filter=json.dumps(NARROWINGS["filter"]["filter"]))
    text = text_of(client.post(url, fields, follow=True))
    assert f"{2 if has_job else 3} pending deliveries were canceled" in text
    assert ("in the background" in text) == has_job
    page = visitor("jo@acme").get(f"/portal/deliveries/{Delivery.objects.order_by('pk')[0].public_id}/")
    assert "The endpoint unsubscribed from this event." in text_of(page)
