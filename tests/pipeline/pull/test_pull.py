"""Pull endpoints, used through the REST API with their tokens."""

import json
from base64 import b64decode
from datetime import timedelta
from hashlib import sha256

import pytest
from django.core import mail
from django.db import connection, transaction
from django.test.utils import CaptureQueriesContext
from standardwebhooks import Webhook

from tests.support.api.client import Api, UncheckedApi, errors
from tests.support.api.every import ALL, ids_of
from tests.support.pipeline.driving import in_threads, tick
from tests.support.pipeline.pulling import Consumer, make_api, numbers, send
from webhooks_app import emit, endpoints
from webhooks_app.db.transactions import db_now
from webhooks_app.extensions import BodyFormat, Content
from webhooks_app.models import (
    Attempt,
    Delivery,
    Endpoint,
    EndpointSecret,
    Event,
    Evidence,
    IdempotencyRecord,
    OutboxEntry,
    Partner,
    Tenant,
)
from webhooks_app.notifications.incidents import send_owner_emails
from webhooks_app.ops.undelivered.backlog import find_oldest_due
from webhooks_app.ops.undelivered.stalls import find_stalls
from webhooks_app.pipeline.pull import offer
from webhooks_app.worker import inline
from webhooks_app.worker.jobs import run_jobs

pytestmark = pytest.mark.django_db


def get_owner_email(endpoint):
    return "owner@example.com"


class BinaryFormat(BodyFormat):
    name = "binary"
    label = "Binary"

    def render(self, event, options):
        if b"unrenderable" in event.data:
            raise KeyError("field")
        return Content(b"\xff\x00" + event.data, media_type="application/octet-stream")


@pytest.fixture(autouse=True)
def _settings(configure, caplog):
    configure(PULL_ENDPOINTS=True, OWNER_EMAILS=f"{__name__}.get_owner_email")
    yield
    assert not [record for record in caplog.get_records("call") if "overlooked" in record.getMessage()]


def test_messages_verify_and_are_delivered_once_acknowledged():
    api = make_api("tenant", "acme")
    created = api.post("/webhooks", {"pull": True, "events": ["order.*"]}, HTTP_IDEMPOTENCY_KEY="a").json()
    assert (created["url"], created["kind"], created["pull"]) == ("", "pull", True)
    path = f"/webhooks/{created['id']}"
    consumer = Api(created["pull_token"])
    event_ids = send(1, "é", 3)

    messages = consumer.post(f"{path}/pull", HTTP_IDEMPOTENCY_KEY="b").json()["data"]

    verified = [Webhook(created["secret"]).verify(item["body"], item["headers"]) for item in messages]
    assert [event["id"] for event in verified] == event_ids
    assert consumer.post(f"{path}/pull", HTTP_IDEMPOTENCY_KEY="b").json() == {"data": []}
    ids = [message["id"] for message in messages]
    assert consumer.post(f"{path}/ack", {"ids": ids}).json() == {"acknowledged": ids}
    assert consumer.post(f"{path}/ack", {"ids": ids}).json() == {"acknowledged": []}
    for message in messages:
        assert api.get(f"/deliveries/{message['id']}").json()["state"] == "delivered"
        assert api.get(f"/attempts/{message['headers']['webhook-delivery-id']}").status_code == 200
    assert api.get(f"{path}/status").json()["delivered"] == 3
    stored = [*Endpoint.objects.values(), *(bytes(row.body) for row in IdempotencyRecord.objects.all())]
    assert created["pull_token"] not in f"{stored} {api.get(path).content}"


@pytest.mark.parametrize(
    ("field", "value"),
    [
        ("url", "https://example.com/"),
        ("receipts", True),
        ("rate_limit", {"per_second": 1}),
        ("headers", [{"name": "Authorization", "value": "Bearer abc"}]),
        ("signing", ["rfc9421"]),
    ],
)
def test_options_for_requests_are_rejected(field, value):
    api = make_api()
    body = {"pull": True, "events": [], "tenant_id": "acme", field: value}
    assert set(errors(api.post("/webhooks", body))) == {field}
    path = Consumer().path
    body = {field: value}
    response = api.post(f"{path}/rotate-secret", body) if field == "signing" else api.patch(path, body)
    assert set(errors(response)) == {field}


def test_project_must_opt_in(configure):
    consumer = Consumer()
    configure(PULL_ENDPOINTS=False)
    api = make_api()
    assert "PULL_ENDPOINTS" in errors(api.post("/webhooks", {"pull": True, "events": []}))["pull"]
    assert set(errors(api.post("/webhooks", {"pull": False, "events": [], "tenant_id": "acme"}))) == {"url"}
    send(1)
    assert consumer.take() == [1]


def test_token_can_do_nothing_else(client):
    consumer = Consumer()
    other = Consumer()
    ids = ids_of(consumer.endpoint)
    own_operations = {"pullEvents", "acknowledgeEvents", "reportFailedEvents", "extendEventDeadlines"}
    assert own_operations < {call.operation for call in ALL}
    for call in ALL:
        target = other.endpoint.public_id if call.operation in own_operations else ids.get(call.noun, "")
        response = consumer.api.send(call.method, call.path.format(id=target), call.body, call.media_type)
        assert response.status_code == 401, call.operation
    assert client.get("/webhooks/v1/metrics", **consumer.api.headers).status_code == 401
    for page in ("/portal/", f"/portal/enter/{consumer.token}/", "/admin/webhooks_app/endpoint/"):
        assert client.get(page, **consumer.api.headers).status_code != 200


def test_rotation_and_deletion_end_a_token():
    consumer = Consumer()
    rotated = Api(make_api().post(f"{consumer.path}/rotate-token").json()["pull_token"])
    rejected = consumer.api.post(f"{consumer.path}/pull")
    assert (rejected.status_code, "pull token" in rejected.json()["fix"]) == (401, True)
    assert rejected["WWW-Authenticate"] == 'Bearer realm="webhooks", error="invalid_token"'
    assert rotated.post(f"{consumer.path}/pull").status_code == 200
    endpoints.delete(consumer.endpoint)
    assert rotated.post(f"{consumer.path}/pull").status_code == 401


def test_api_keys_need_access_to_the_events():
    Tenant.objects.create(id="acme", partner=Partner.objects.create(id="p"))
    path = f"{Consumer().path}/pull"
    assert make_api("tenant", "acme").post(path).status_code == 200
    assert make_api("tenant", "other").post(path).status_code == 404
    assert make_api(permissions=["webhooks:replay", "webhooks:secrets"]).post(path).status_code == 403
    partner = make_api("partner", "p")
    assert partner.post(path).status_code == 403
    token = partner.post(path.replace("/pull", "/rotate-token")).json()["pull_token"]
    assert partner.post(path).status_code == 200
    Tenant.objects.update(partner=None)
    assert Api(token).post(path).json()["code"] == "webhook_disabled"


def test_unacknowledged_messages_are_offered_again_with_a_new_signature(clock):
    consumer = Consumer()
    send(1, 2, 3)
    first = consumer.pull(limit=2)
    consumer.ack(first[:1])
    clock.advance(seconds=61)
    tick()

    again = consumer.pull()

    assert numbers(again) == [2]
    assert again[0]["id"] == first[1]["id"]
    assert int(again[0]["headers"]["webhook-timestamp"]) >= int(first[1]["headers"]["webhook-timestamp"]) + 61
    assert again[0]["headers"]["webhook-attempt"] == "2"
    assert consumer.health()["cause"]["code"] == "not_acknowledged"
    consumer.ack(again)
    assert consumer.take() == [3]
    assert consumer.count() == (0, 0, 0)
    assert consumer.health()["cause"] is None


@pytest.mark.parametrize("ordering", ["none", "fifo"])
@pytest.mark.parametrize("pulls", [1, 2, 3])
def test_late_acknowledgment_counts(clock, ordering, pulls):
    consumer = Consumer(ordering=ordering)
    send(1, 2)
    messages = consumer.pull()
    for _ in range(pulls - 1):
        clock.advance(seconds=61)
        consumer.pull()
    clock.advance(seconds=61)
    assert len(consumer.ack(messages)) == 2
    assert consumer.count() == (0, 0, 0)


@pytest.mark.parametrize("has_until", [False, True])
def test_period_has_the_attempts_of_much_earlier_offers(clock, has_until):
    consumer = Consumer()
    send(1, 2)
    messages = consumer.pull()
    clock.advance(hours=8)
    since = db_now("default")
    consumer.ack(messages[:1])
    consumer.pull()  # This records the other offer's timeout.
    query = {"since": since.isoformat()}
    if has_until:
        query["until"] = (since + timedelta(hours=1)).isoformat()

    page = make_api().get(f"{consumer.path}/attempts", query).json()
    export = make_api().get(f"{consumer.path}/attempts/export", {**query, "format": "jsonl"})

    assert sorted(attempt["status"] for attempt in page["data"]) == ["failed", "succeeded"]
    assert len(export.content.splitlines()) == 2


def test_acknowledgment_ignores_deliveries_that_it_was_not_offered():
    consumer = Consumer()
    other = Consumer("other")
    (event_id,) = send(1)
    send(2, tenant="other")
    assert consumer.ack(other.pull()) == []
    assert consumer.ack([{"id": Delivery.objects.get(endpoint=consumer.endpoint).public_id}]) == []
    messages = consumer.pull()
    consumer.ack(messages)
    endpoints.replay(consumer.endpoint, [event_id])
    assert consumer.ack(messages) == []
    assert consumer.take() == [1]
    assert other.count() == (1, 0, 0)


def test_fifo_offers_nothing_past_an_unacknowledged_message(clock):
    consumer = Consumer(ordering="fifo")
    send(*range(130))
    first = consumer.pull()
    assert numbers(first) == list(range(100))
    consumer.ack(first[:90])
    assert consumer.pull() == []
    clock.advance(seconds=61)
    assert consumer.take() + consumer.take() + consumer.take() == list(range(90, 130))
    assert Attempt.objects.filter(status="failed").count() == 1


def test_held_subject_does_not_hide_other_subjects():
    consumer = Consumer(ordering="subject")
    send(*range(20), subject="order/1")
    send("other", subject="order/2")
    held = consumer.pull(limit=2)
    assert consumer.take(limit=2) == ["other"]
    consumer.ack(held)
    assert consumer.take() == list(range(2, 20))


@pytest.mark.parametrize("ordering", ["none", "fifo"])
def test_message_that_crashes_the_consumer_fails_alone(clock, ordering):
    letters = endpoints.create_pull([], "acme").endpoint
    consumer = Consumer(ordering=ordering, policy="quick", format="envelope", dead_letter_to=letters)
    send(1, "poison", 3)
    received = []
    for _ in range(30):
        messages = consumer.pull()
        if "poison" not in numbers(messages):
            received += numbers(messages)
            consumer.ack(messages)
        clock.advance(seconds=61)
        tick()
    assert received == [1, 3]
    assert consumer.count() == (0, 0, 1)
    assert set(Attempt.objects.values_list("error", flat=True)) == {"", "timeout"}
    assert [b"poison" in message.body for message in endpoints.pull(letters)] == [True]


@pytest.mark.django_db(transaction=True)
@pytest.mark.pg
@pytest.mark.parametrize("ordering", ["none", "fifo", "subject"])
def test_concurrent_consumers_never_share_a_delivery(ordering):
    consumer = Consumer(ordering=ordering)
    for subject in range(3):
        send(*range(subject * 20, subject * 20 + 20), subject=f"order/{subject}")
    received = []

    def consume():
        while len(received) < 60:
            messages = endpoints.pull(consumer.endpoint, limit=7)
            received.extend(json.loads(message.body)["data"]["n"] for message in messages)
            endpoints.ack(consumer.endpoint, [message.id for message in messages])

    in_threads(consume, consume, consume)
    assert sorted(received) == list(range(60))
    group_size = {"none": 1, "fifo": 60, "subject": 20}[ordering]
    assert sorted(received, key=lambda number: number // group_size) == list(range(60))


@pytest.mark.django_db(transaction=True)
@pytest.mark.pg
def test_event_that_commits_late_is_not_skipped():
    consumer = Consumer()
    with transaction.atomic():
        emit("order.paid", {"n": 1}, tenant="acme")
        assert in_threads(lambda: send(2) and consumer.take()) == [[2]]
    inline.run()
    assert consumer.take() == [1]


def test_endpoint_that_is_not_polled_notifies_only_its_owner(clock):
    consumer = Consumer()
    send(1)
    for minutes in (59, 2, 600):
        assert not mail.outbox or minutes == 600
        clock.advance(minutes=minutes)
        tick()
        send_owner_emails()
    assert ["not being polled" in message.subject for message in mail.outbox] == [True]
    health = consumer.health()
    assert (health["cause"]["code"], health["health_warning"]) == ("not_polled", "not_polled")
    account = health["undelivered"]
    assert (account["reason"], account["fixed_by"], account["waiting"]) == ("not_polled", "receiver", 1)
    assert (find_stalls(db_now("default")), find_oldest_due(db_now("default"))) == (
        [],
        None,
    )
    assert not Attempt.objects.exists()

    assert consumer.take() == [1]
    send_owner_emails()
    assert "working again" in mail.outbox[1].subject
    assert consumer.health()["cause"] is None
    tick()
    clock.advance(minutes=61)
    tick()
    types = Event.objects.exclude(type="order.paid").order_by("pk").values_list("type", flat=True)
    assert list(types) == ["webhook.warning", "webhook.recovered", "webhook.warning"]


def test_pausing_an_idle_endpoint_is_no_recovery(clock):
    consumer = Consumer()
    send(1)
    messages = consumer.pull()
    clock.advance(seconds=5)
    consumer.ack(messages)
    clock.advance(hours=2)
    tick()
    send_owner_emails()
    endpoints.pause(consumer.endpoint)
    send_owner_emails()
    assert len(mail.outbox) == 1


def test_workers_rarely_read_the_backlog(clock):
    consumer = Consumer()
    send(*range(5))
    send(6)
    state = endpoints.get(consumer.endpoint).state
    assert state.next_at > db_now("default") + timedelta(seconds=10)
    with CaptureQueriesContext(connection) as queries:
        assert inline.deliver() == 0
    assert not [query for query in queries if "webhooks_app_delivery" in query["sql"]]


@pytest.mark.parametrize("ordering", ["none", "fifo"])
def test_events_expire_while_no_consumer_polls(clock, ordering):
    consumer = Consumer(ordering=ordering)
    send(1)
    send(2, expires_at=db_now("default") + timedelta(hours=1))
    clock.advance(hours=2)
    tick()
    assert consumer.count() == (1, 0, 1)
    clock.advance(days=30)
    tick()
    assert list(Delivery.objects.values_list("state", flat=True)) == ["expired", "expired"]
    assert endpoints.get(consumer.endpoint).state.next_at is None


def test_delayed_and_debounced_events_wait_for_their_time(clock):
    consumer = Consumer(debounce={"quiet_seconds": 30, "max_seconds": 300})
    send(1, 2, subject="order/1")
    send(3, deliver_at=db_now("default") + timedelta(minutes=10))
    assert consumer.pull() == []
    clock.advance(seconds=40)
    assert consumer.take() == [2]
    clock.advance(minutes=10)
    tick()
    assert consumer.count() == (1, 0, 0)
    assert consumer.take() == [3]


def test_pause_and_suspension_hold_events(clock):
    consumer = Consumer()
    send(1, 2)
    held = consumer.pull(limit=1)
    endpoints.pause(consumer.endpoint)
    assert (consumer.pull(), len(consumer.ack(held))) == ([], 1)
    clock.advance(days=1)
    tick()
    endpoints.resume(consumer.endpoint)
    tick()
    Tenant.objects.update_or_create(id="acme", defaults={"suspended_at": db_now("default")})
    assert consumer.api.post(f"{consumer.path}/pull").json()["code"] == "tenant_suspended"
    clock.advance(days=1)
    tick()
    assert consumer.health()["undelivered"]["reason"] == "suspended"
    Tenant.objects.update(suspended_at=None)
    assert consumer.take() == [2]
    assert not Event.objects.filter(type="webhook.warning").exists()


@pytest.mark.parametrize("ordering", ["none", "fifo"])
def test_events_of_a_disabled_endpoint_are_missed_and_can_be_recovered(clock, ordering):
    consumer = Consumer(ordering=ordering)
    send(1, 2)
    consumer.pull(limit=1)
    endpoints.update(consumer.endpoint, enabled=False)
    send(3)
    assert consumer.api.post(f"{consumer.path}/pull").json()["code"] == "webhook_disabled"
    clock.advance(seconds=61)
    tick()
    assert consumer.count() == (0, 0, 3)
    endpoints.update(consumer.endpoint, enabled=True)
    endpoints.recover(consumer.endpoint, consumer.endpoint.created_at - timedelta(hours=1))
    run_jobs()
    assert consumer.take() == [1, 2, 3]


def test_offers_of_a_deleted_endpoint_finish(clock):
    consumer = Consumer()
    send(1)
    consumer.pull()
    endpoints.delete(consumer.endpoint)
    tick()
    clock.advance(seconds=61)
    tick()
    assert Delivery.objects.get().last_error == "endpoint_deleted"


@pytest.mark.parametrize("ordering", ["none", "fifo"])
def test_response_size_is_limited(monkeypatch, ordering):
    monkeypatch.setattr(offer, "MAX_RESPONSE_BYTES", 3_000)
    consumer = Consumer(ordering=ordering)
    values = ["a" * 1_000, "b" * 1_000, "c" * 5_000, "d"]
    send(*values)
    assert [consumer.take() for _ in range(3)] == [values[:2], values[2:3], values[3:]]
    assert not Attempt.objects.exclude(status="succeeded").exists()


def test_binary_bodies_are_encoded_and_a_format_error_holds_the_order(configure):
    configure(BODY_FORMATS=[f"{__name__}.BinaryFormat"])
    consumer = Consumer(format="binary", ordering="fifo", client=UncheckedApi)
    send(1, "unrenderable", 3)
    (message,) = consumer.pull()
    assert (message["encoding"], b64decode(message["body"])) == ("base64", b'\xff\x00{"n":1}')
    consumer.ack([message])
    assert consumer.pull() == []


def test_erased_event_is_not_offered():
    consumer = Consumer(ordering="fifo")
    erased_id, _ = send(1, 2)
    OutboxEntry.objects.filter(event_id=erased_id).delete()
    assert consumer.take() == [2]
    assert Delivery.objects.get(event__public_id=erased_id).last_error == "event_unavailable"


def test_fault_of_the_sender_is_a_stall(clock):
    consumer = Consumer()
    send(1)
    EndpointSecret.objects.update(sealed="damaged")
    for _ in range(3):
        clock.advance(minutes=10)
        assert consumer.pull() == []
    assert consumer.health()["undelivered"]["reason"] == "stalled"


def test_test_event_is_queued_for_this_endpoint_only():
    consumer = Consumer()
    other = endpoints.create_pull(["*"], "acme").endpoint
    api = make_api("tenant", "acme")
    assert api.post(f"{consumer.path}/test").json()["detail"] == "queued"
    assert api.post(f"{consumer.path}/test", {"forged": True}).status_code == 400
    endpoints.recover(other, other.created_at - timedelta(hours=1))
    run_jobs()
    tick()
    (message,) = consumer.pull()
    assert Webhook(consumer.secret).verify(message["body"], message["headers"])["type"] == "webhook.test"
    assert endpoints.pull(other) == []
    consumer.ack([message])
    assert api.post(f"/deliveries/{message['id']}/resend").json()["code"] == "pull_endpoint"


def test_evidence_covers_the_pulled_body(configure):
    configure(EVIDENCE=True)
    consumer = Consumer()
    send(1)
    (message,) = consumer.pull()
    consumer.ack([message])
    assert bytes(Attempt.objects.get().body_sha256) == sha256(message["body"].encode()).digest()
    assert json.loads(Evidence.objects.get().entry)["payload"]


@pytest.mark.parametrize("first_step", [None, "rotate-token", "rotate-secret"])
def test_token_of_a_former_partner_stays_useless_after_a_takeover(first_step):
    Tenant.objects.create(id="acme", partner=Partner.objects.create(id="p"))
    consumer = Consumer()
    path = f"{consumer.path}/pull"
    partner_token = make_api("partner", "p").post(f"{consumer.path}/rotate-token").json()["pull_token"]
    Tenant.objects.update(partner=Partner.objects.create(id="next"))
    send(1)
    assert Api(partner_token).post(path).json()["code"] == "webhook_disabled"
    token = endpoints.rotate_token(consumer.endpoint) if first_step == "rotate-token" else None
    if first_step == "rotate-secret":
        assert make_api("partner", "next").post(f"{consumer.path}/rotate-secret").status_code == 200
    endpoints.update(consumer.endpoint, enabled=True)
    send(2)
    assert Api(partner_token).post(path).status_code == 401
    consumer.api = Api(token or endpoints.rotate_token(consumer.endpoint))
    assert consumer.take() == [2]
