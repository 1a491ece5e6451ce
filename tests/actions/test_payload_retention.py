"""PAYLOAD_RETENTION_DAYS removes payloads and responses, but keeps the history and what must be sent."""

from datetime import timedelta

import pytest
from django.db import connection, transaction
from django.test.utils import CaptureQueriesContext
from django.urls import reverse
from django.utils import timezone

from tests.portal.links import enter
from tests.support.actions.builders import OPERATOR, make_endpoint
from tests.support.actions.erasing import find_markers, gone_on
from tests.support.pipeline.receiver import Receiver, reply
from webhooks_app import create_portal_link, emit, endpoints
from webhooks_app.actions.deliveries.replay import replay
from webhooks_app.actions.endpoints.lifecycle import disable
from webhooks_app.actions.jobs.bulk_retry import count_retryable
from webhooks_app.actions.jobs.recover import recover
from webhooks_app.actions.retention import prune_payloads
from webhooks_app.actions.retention.prune import prune
from webhooks_app.destinations import https
from webhooks_app.models import Attempt, Delivery, Event, ListenerCall
from webhooks_app.worker import inline

pytestmark = pytest.mark.django_db(databases=["default", "second"])

DAY = timedelta(days=1)


@pytest.fixture(autouse=True)
def receiver(monkeypatch, network):
    network(PAYLOAD_RETENTION_DAYS=3, OUTBOX_DATABASES=["default", "second"])
    scripted = Receiver()
    monkeypatch.setattr(https, "transport", lambda: scripted)
    return scripted


@pytest.fixture
def endpoint(receiver):
    echoing = make_endpoint(events=["order.*"])
    receiver.always(echoing, lambda request: reply(200, body=request.body, x_echo=request.body.decode()))
    return echoing


def emit_marked(marker, *, days_ago=4, using="default", event_type="order.paid", **values):
    with transaction.atomic(using=using):
        occurred_at = timezone.now() - days_ago * DAY
        data = {"text": f"marker-{marker}"}
        return emit(event_type, data, tenant="acme", occurred_at=occurred_at, using=using, **values).id


def list_stored(*markers):
    found = find_markers([f"marker-{marker}" for marker in markers])
    return [marker for marker in markers if found[f"marker-{marker}"]]


@pytest.mark.parametrize("outbox", ["default", "second"])
def test_history_outlasts_the_payload(receiver, endpoint, outbox):
    old_id = emit_marked("old", using=outbox, subject="Order 7", event_id="paid-7")
    emit_marked("new", days_ago=2, using=outbox)
    inline.run()
    replay(OPERATOR, endpoint, event_ids=[old_id], webhook_id="new")
    inline.run()
    history = list(Attempt.objects.order_by("pk").values_list("pk", "http_status", "delivery__state"))

    assert prune(batch=1).payloads == 2

    assert list_stored("old", "new") == ["new"]
    assert list(Attempt.objects.order_by("pk").values_list("pk", "http_status", "delivery__state")) == history
    assert Event.objects.get(public_id=old_id).subject == "Order 7"
    emit_marked("old", using=outbox, event_id="paid-7")
    inline.run()
    assert len(receiver.requests) == 3
    assert prune(now=timezone.now() + 2 * DAY).payloads == 1
    assert not list_stored("old", "new")


def test_default_is_the_retention_period(network, endpoint):
    network(PAYLOAD_RETENTION_DAYS=None)
    emit_marked("old", days_ago=29)
    inline.run()
    assert (prune().payloads, list_stored("old")) == (0, ["old"])


def test_payload_stays_until_it_has_been_sent(receiver, endpoint):
    replayed_id = emit_marked("replayed")
    inline.run()
    endpoints.pause(endpoint)
    replay(OPERATOR, endpoint, event_ids=[replayed_id], webhook_id="new")
    emit_marked("pending")
    emit_marked("delayed", event_type="unsubscribed.yet", deliver_at=timezone.now() + DAY)
    emit_marked("unwanted", event_type="unsubscribed.yet")
    inline.run()
    markers = ("replayed", "pending", "delayed", "unwanted")

    prune(batch=2)
    assert list_stored(*markers) == ["replayed", "pending", "delayed"]

    endpoints.resume(endpoint)
    inline.run()
    assert set(Delivery.objects.values_list("state", flat=True)) == {"delivered"}
    assert all(b"marker-" in request.body for request in receiver.requests)
    prune(batch=2)
    assert list_stored(*markers) == ["delayed"]
    prune(batch=2, now=timezone.now() + 2 * DAY)
    assert (list_stored(*markers), Event.objects.filter(is_payload_overdue=True).count()) == ([], 0)


def test_payload_stays_until_its_listeners_have_been_called(endpoint):
    event_id = emit_marked("old")
    inline.run()
    ListenerCall.objects.create(
        listener="shop.notify", event_id=event_id, endpoint_count=1, created_at=timezone.now()
    )
    prune()
    assert (list_stored("old"), ListenerCall.objects.count()) == (["old"], 1)
    ListenerCall.objects.all().delete()
    prune()
    assert not list_stored("old")


def test_interrupted_run_is_completed(monkeypatch, endpoint):
    emit_marked("old")
    inline.run()
    with monkeypatch.context() as patch:
        patch.setattr(prune_payloads, "erase_attempt_data", None)
        with pytest.raises(TypeError):
            prune()
    assert list_stored("old") == ["old"]
    prune()
    assert not list_stored("old")


def test_later_run_does_not_return_to_finished_events(endpoint):
    emit_marked("old")
    inline.run()
    prune()
    with CaptureQueriesContext(connection) as queries:
        prune()
    assert not [query for query in queries if query["sql"].startswith('UPDATE "webhooks_app_attempt"')]


def test_only_what_remains_is_offered(receiver, endpoint, admin_client):
    receiver.always(endpoint, lambda request: reply(400))
    endpoints.update(endpoint, policy_overrides={"waits": []})
    old_id = emit_marked("old")
    emit_marked("new", days_ago=2)
    inline.run()
    prune()
    old = Delivery.objects.get(event__public_id=old_id)
    customer, _ = enter(create_portal_link("acme", permissions=["webhooks:read", "webhooks:replay"]).url)

    banner = customer.get(f"/portal/{endpoint.public_id}/").text
    assert "no longer stored or no longer subscribed, and therefore not recoverable: 1." in banner
    assert "Their data is removed after 3 days" in banner
    for page in (
        customer.get(f"/portal/deliveries/{old.public_id}/").text,
        admin_client.get(reverse("admin:webhooks_app_delivery_change", args=[old.pk])).text,
    ):
        assert "data is no longer stored" in page
        assert "The event has expired or is no longer stored." in page
    assert customer.get("/portal/deliveries/").text.count('type="checkbox" name="id"') == 1
    event_page = admin_client.get(reverse("admin:webhooks_app_event_change", args=[old.event_id]))
    assert "The body is no longer stored." in event_page.text
    report = admin_client.get(reverse("admin:webhooks_app_endpoint_change", args=[endpoint.pk]))
    assert report.text.count('value="send_once"') == 1
    replayed = replay(OPERATOR, endpoint, event_ids=[old_id])
    assert (replayed.queued, [skipped.reason for skipped in replayed.skipped]) == (0, ["event_unavailable"])
    assert count_retryable(OPERATOR) == 1
    job = gone_on(recover(OPERATOR, endpoint, since=timezone.now() - 10 * DAY))
    assert (job.total, job.done) == (1, 1)


def test_missed_events_without_payloads_are_not_denied(endpoint):
    disable(OPERATOR, endpoint)
    emit_marked("old")
    inline.run()
    prune()
    customer, _ = enter(create_portal_link("acme").url)
    page = customer.get(f"/portal/{endpoint.public_id}/missed/").text
    assert ("No missed events" in page, "therefore not recoverable: 1." in page) == (False, True)
