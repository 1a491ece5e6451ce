"""A numbered event identifies its counter in every format and transport that has its number."""

import json
import re

import pytest
from django.db import connection, transaction
from django.test.utils import CaptureQueriesContext

from tests.conformance.driving import emit_event
from tests.support.actions.builders import OPERATOR
from tests.support.api.client import Api
from tests.support.pipeline.driving import tick
from webhooks_app import endpoints, event_types
from webhooks_app.actions.access.api_keys import create_api_key
from webhooks_app.core.events.sequence_ids import NumberedEvent, add_sequence_id
from webhooks_app.db.sequence_key import get_or_create_key
from webhooks_app.destinations import memory
from webhooks_app.models import Event, OutboxEntry, PipelineLock
from webhooks_app.pipeline.events.payloads import read_payloads
from webhooks_app.worker import inline

pytestmark = pytest.mark.django_db(databases=["default", "second"])

ORDER = {"owner": ("order", 7)}


@pytest.fixture(autouse=True)
def _settings(product):
    product(
        PULL_ENDPOINTS=True,
        OUTBOX_DATABASES=["default", "second"],
        DEV_RECEIVERS=True,
        DESTINATIONS=["memory"],
    )


def emit_in(using="default", data=None, **options):
    with transaction.atomic(using=using):
        return emit_event(data, using=using, **options)


def read_id(event_id):
    inline.fan_out()
    [payload] = read_payloads("default", [Event.objects.get(public_id=event_id).pk]).values()
    return json.loads(payload.body).get("sequence_id")


def identify(**options):
    return read_id(emit_in(**options))


def send(clock):
    for _ in range(2):
        clock.advance(minutes=1)
        tick()


def test_formula_and_position_do_not_change():
    event = NumberedEvent(2, "default", "acme", "order", "7", "order/7", "live")
    head = json.dumps({"tenant_id": ',"data":', "sequence": 2}, separators=(",", ":")).encode()[:-1]
    data = b',"data":{"a":1,"data":2}}'
    field = b',"sequence_id":"seq_493568cff29356263b87059977ff81ec"'
    assert add_sequence_id(bytes(range(16)), event, head + data) == head + field + data


def test_each_counter_has_one_id():
    counters = [
        ORDER,
        {**ORDER, "tenant": "other"},
        {**ORDER, "tenant": None},
        {**ORDER, "using": "second"},
        {"owner": ("order", 8)},
        {"owner": ("invoice", 7)},
        {"owner": ("a/b", "c")},
        {"owner": ("a", "b/c")},
        {"subject": "order/7"},
        {"subject": "order/8"},
        {"subject": "order/7", "environment": "test"},
        {"subject": "order/7", "using": "second"},
    ]
    ids = [identify(**options) for options in counters]
    assert all(re.fullmatch("seq_[0-9a-f]{32}", sequence_id) for sequence_id in ids)
    assert len(set(ids)) == len(counters)
    assert [identify(**options) for options in counters] == ids
    assert identify(**ORDER, subject="billing", environment="test", type="order.sent") == ids[0]


def test_event_without_a_number_has_no_id_and_creates_no_key(product):
    product(SUBJECT_SEQUENCES=False)
    assert (identify(), identify(subject="order/7")) == (None, None)
    assert not PipelineLock.objects.filter(name__startswith="sequence_key").exists()


def test_id_depends_on_the_stored_key_and_on_no_setting(settings, product):
    event_id = emit_in(**ORDER)
    sequence_id = read_id(event_id)
    settings.SECRET_KEY = "another secret key"
    product(MASTER_KEYS=["QUJD" * 10 + "QUI="])
    assert read_id(event_id) == sequence_id
    PipelineLock.objects.filter(name__startswith="sequence_key").delete()
    assert read_id(event_id) != sequence_id


def test_process_that_creates_the_key_too_late_uses_the_existing_one():
    assert get_or_create_key("default", None, None) == get_or_create_key("default", None, None)


def test_id_is_not_stored_and_needs_no_statement():
    identify(**ORDER)
    identify(subject="a")
    keys = list(Event.objects.values_list("pk", flat=True))
    with CaptureQueriesContext(connection) as queries:
        read_payloads("default", keys)
    assert len(queries) == 1
    assert not any(b"sequence_id" in bytes(entry.body) for entry in OutboxEntry.objects.all())


@pytest.mark.parametrize("using", ["default", "second"])
def test_every_format_and_transport_has_the_id_also_in_a_replay(consumer, clock, using):
    event_types.event_type("order.paid", personal=["email"])
    kinds = {
        "thin": {"payload_mode": "thin"},
        "pinned": {"api_version": "latest"},
        "batch": {"batch": {"max_events": 10, "max_seconds": 1}},
        "structured": {"format": "cloudevents"},
        "binary": {"format": "cloudevents-binary"},
    }
    created = [
        endpoints.create(f"{consumer.url}/{name}", ["order.*"], "acme", **options).endpoint
        for name, options in kinds.items()
    ]
    created.append(
        endpoints.create("memory://localhost/ids", ["order.*"], "acme", format="envelope").endpoint
    )
    pull = endpoints.create_pull(["order.*"], "acme").endpoint
    clock.advance(seconds=1)
    event_id = emit_in(using, {"n": 1, "email": "jo@example.com"}, **ORDER)
    send(clock)
    for endpoint in (*created, pull):
        endpoints.replay(endpoint, [event_id], webhook_id="new")
    send(clock)

    found = []
    for message in (*consumer.requests, *endpoints.pull(pull), *memory.records_in("ids")):
        assert b"example.com" not in message.body.partition(b'"data":')[2]
        body = json.loads(message.body)
        for event in body if isinstance(body, list) else [body]:
            found.append(event.get("sequence_id") or event.get("seqid") or message.headers["ce-seqid"])
    assert found == [read_id(event_id)] * 2 * (len(created) + 1)
    api = Api(create_api_key(OPERATOR, scope="platform", permissions=["events:read", "webhooks:read"]).key)
    assert api.get(f"/events/{event_id}").json()["sequence_id"] == found[0]


@pytest.mark.parametrize("using", ["default", "second"])
def test_cloudevent_with_the_number_of_its_subject_has_the_id_of_that_sequence(consumer, clock, using):
    endpoint = endpoints.create(consumer.url, ["order.*"], "acme", format="cloudevents", ordering="fifo")[0]
    clock.advance(seconds=1)
    billing = {"subject": "billing"}
    events = (billing, billing, {**ORDER, **billing}, {**ORDER, "subject": "shipping"}, {})
    event_ids = [emit_in(using, **options) for options in events]
    send(clock)
    endpoints.replay(endpoint, [event_ids[2]], webhook_id="new")
    send(clock)
    subject_id = read_id(event_ids[0])
    owner_id = read_id(event_ids[2])
    bodies = [json.loads(request.body) for request in consumer.requests]
    assert [(body.get("seq"), body.get("seqid")) for body in bodies] == [
        ("1", subject_id),
        ("2", subject_id),
        ("3", subject_id),
        ("2", owner_id),
        (None, None),
        ("3", subject_id),
    ]


def test_stored_attribute_of_a_producer_does_not_replace_the_id(consumer, clock):
    endpoints.create(consumer.url, ["order.*"], "acme", format="cloudevents")
    clock.advance(seconds=1)
    event_id = emit_in(**ORDER)
    OutboxEntry.objects.update(attributes=json.dumps({"seqid": "theirs", "sequence": "9"}))
    send(clock)
    body = json.loads(consumer.requests[0].body)
    assert (body["seq"], body["seqid"], body["sequence"]) == ("1", read_id(event_id), "9")


def test_damaged_attributes_do_not_fail_the_loading_of_payloads():
    event_id = emit_in(**ORDER)
    sequence_id = read_id(event_id)
    OutboxEntry.objects.update(attributes='{"seq')
    assert read_id(event_id) == sequence_id
