"""Tenants and partners cannot read what REDACT removes, or a misspelled sensitive type."""

import json
from datetime import timedelta

import pytest
from django.db import transaction
from django.utils import timezone

from tests.support.api import rows
from webhooks_app import emit, event_type
from webhooks_app.actions.access.actor import PERMISSIONS
from webhooks_app.models import Event, OutboxEntry
from webhooks_app.worker import inline
from webhooks_app.worker.jobs import run_jobs

pytestmark = pytest.mark.django_db

CUSTOMER = {"email": "marker@example.com", "phone": "marker-555", "name": "Ann"}
DATA = {"total": 7, "customer": CUSTOMER, "_previous": {"customer": CUSTOMER}}


@pytest.fixture(autouse=True)
def redaction(configure):
    configure(REDACT={"order.*": {"customer.email": "drop", "customer.phone": "hash"}})


def emit_order(data=DATA, name="order.paid", **values):
    with transaction.atomic():
        return emit(name, data, tenant="a", **values).id


def store_in_outbox(api):
    return emit_order()


def store_fanned_out(api):
    event_id = emit_order()
    inline.fan_out()
    return event_id


def store_delayed(api):
    event_id = emit_order(deliver_at=timezone.now() + timedelta(hours=1))
    inline.fan_out()
    return event_id


def store_broadcast(api):
    rows.endpoint("a")
    api("platform").post("/broadcasts", {"type": "order.paid", "data": DATA})
    run_jobs()
    return OutboxEntry.objects.get(type="order.paid").event_id


def store_replay_copy(api):
    endpoint = rows.endpoint("a")
    body = {"event_ids": [store_fanned_out(api)], "webhook_id": "new"}
    assert api().post(f"/webhooks/{endpoint.public_id}/replay", body).status_code < 300
    run_jobs()
    return Event.objects.get(replay_of__isnull=False).public_id


@pytest.mark.parametrize(
    "store", [store_in_outbox, store_fanned_out, store_delayed, store_broadcast, store_replay_copy]
)
def test_only_the_platform_reads_redacted_values(api, store):
    path = f"/events/{store(api)}"
    for scope in ("tenant:a", "partner:p"):
        data = api(scope).get(path).json()["data"]
        customer = {"phone": data["customer"]["phone"], "name": "Ann"}
        assert data == {"total": 7, "customer": customer, "_previous": {"customer": customer}}
        assert "marker" not in customer["phone"]
    assert api("platform").get(path).json()["data"] == DATA


def test_personal_fields_and_long_texts_stay_readable(mine, configure):
    configure(MAX_TEXT_BYTES=64)
    event_type("order.paid", personal=["note"])
    data = {"note": "n" * 100, "customer": {"name": "Ann"}}
    assert mine.get(f"/events/{emit_order(data)}").json()["data"] == data


def test_json_text_is_redacted(mine):
    text = mine.get(f"/events/{emit_order(json.dumps(DATA))}").json()["data"]
    assert "marker" not in text
    assert json.loads(text)["total"] == 7


@pytest.mark.parametrize("is_fanned_out", [False, True])
def test_record_that_is_not_json_is_empty(api, is_fanned_out):
    path = f"/events/{emit_order('<email>marker</email>')}"
    OutboxEntry.objects.update(attributes='{"data_encoding": "text"}')
    if is_fanned_out:
        inline.fan_out()
    assert api().get(path).json()["data"] == ""
    assert api("platform").get(path).json()["data"] == "<email>marker</email>"


@pytest.mark.parametrize("path", ["customer.email", "customer.phone", "_previous.customer.email"])
@pytest.mark.parametrize("name", ["order.paid", "oder.paid"])
def test_filter_preview_cannot_tell_a_right_guess(mine, path, name):
    endpoint = rows.endpoint("a")
    emit_order(name=name)
    inline.fan_out()
    for guess in ("marker", "wrong"):
        body = {"events": ["*"], "filter": {f"data.{path}": {"$startsWith": guess}}}
        response = mine.post(f"/webhooks/{endpoint.public_id}/preview-filter", body)
        assert [row["matches"] for row in response.json()["data"]] == [False]
        assert "marker@" not in response.text
        assert "marker-" not in response.text


@pytest.mark.parametrize(
    ("name", "pattern"), [("message.recieved", "message.recieved"), ("messages.received", "messages.*")]
)
def test_misspelled_sensitive_type_needs_the_permission(api, name, pattern):
    event_type("message.received", permission="messages:read")
    endpoint = rows.endpoint("a", events=["order.*"])
    path = f"/events/{emit_order({'text': 'marker'}, name)}"
    inline.fan_out()
    subscription = {"url": "https://x.hooks.test/in", "events": [pattern]}
    mine = api()
    assert mine.get(path).status_code == 403
    assert mine.post("/webhooks", subscription).status_code == 403
    body = {"events": ["*"], "filter": {"data.text": "other"}}
    assert mine.post(f"/webhooks/{endpoint.public_id}/preview-filter", body).json()["data"] == []
    reader = api(permissions=[*PERMISSIONS, "messages:read"])
    assert reader.get(path).json()["data"] == {"text": "marker"}
    assert reader.post("/webhooks", subscription).status_code == 201


def test_registered_type_needs_only_its_own_permission(mine):
    event_type("card.created", permission="cards:read")
    event_type("cart.created")
    assert mine.get(f"/events/{emit_order({}, 'cart.created')}").status_code == 200
    for index, pattern in enumerate(["cart.*", "cart.created", "invoice.*"]):
        subscription = {"url": f"https://x.hooks.test/{index}", "events": [pattern]}
        assert mine.post("/webhooks", subscription).status_code == 201
