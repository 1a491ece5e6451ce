"""Receivers get an event's context, and filters can test it."""

import asyncio
import json
from urllib.parse import unquote
from uuid import UUID

import pytest
from asgiref.sync import async_to_sync
from django.db import connection, transaction

from tests.support.pipeline.delays import OPERATOR
from tests.support.pipeline.driving import committed
from tests.support.pipeline.factories import EndpointFactory
from tests.support.pipeline.fixtures import clock, receiver, wakes
from tests.support.pipeline.receiver import headers_of
from webhooks_app import aemit, broadcast, create_endpoint, emit, emit_many, erase_events, event_context
from webhooks_app.actions.deliveries.replay import replay
from webhooks_app.exceptions import EventTooLarge, InvalidEvent, InvalidRequest
from webhooks_app.models import Endpoint, Event, OutboxEntry
from webhooks_app.testing import captured_events
from webhooks_app.worker import inline

__all__ = ["clock", "receiver", "wakes"]
pytestmark = committed

# The names and values resemble the envelope's own syntax.
AWKWARD = {"actor": 'ü","data":{}\\', "data": '"sequence":null}', "replay": "\x00\n"}


def publish(data=None, **values):
    with transaction.atomic():
        return emit("order.paid", data or {"id": 7}, tenant="a", **values)


def deliver(receiver):
    inline.run()
    return [json.loads(request.body) for request in receiver.requests]


def add_endpoint(settings, **options):
    network = {"STATIC_HOSTS": {"hooks.example.com": ["127.0.0.1"]}, "ALLOW_NETWORKS": ["127.0.0.0/8"]}
    settings.WEBHOOKS = {**settings.WEBHOOKS, **network}
    return create_endpoint("https://hooks.example.com/in", ["order.*"], tenant="a", **options)


def test_blocks_nest_and_end(receiver):
    EndpointFactory(tenant_id="a", ordering="fifo")
    with event_context(actor=7, request_id=UUID(int=1)):
        publish()
        with event_context(actor=None, job="import"), transaction.atomic():
            emit_many([{"type": "order.paid", "data": {}, "tenant": "a"}])
        with event_context(actor=None, request_id=None):
            publish()
    publish()
    request_id = "00000000-0000-0000-0000-000000000001"
    assert [body.get("context", "absent") for body in deliver(receiver)] == [
        {"actor": "7", "request_id": request_id},
        {"request_id": request_id, "job": "import"},
        "absent",
        "absent",
    ]


def test_concurrent_tasks_have_their_own_context():
    async def announce(actor):
        with event_context(actor=actor):
            await asyncio.sleep(0)
            await aemit("order.paid", {"by": actor}, tenant="a")

    @event_context(job="import")
    async def run_both():
        await asyncio.gather(announce("a"), announce("b"))

    with captured_events() as events:
        async_to_sync(run_both)()
    assert {event.data["by"]: event.context for event in events} == {
        actor: {"job": "import", "actor": actor} for actor in "ab"
    }


def test_function_is_called_at_the_write_and_can_emit():
    users = []

    def get_actor():
        publish({"id": "login"})
        return users[-1]

    with captured_events() as events, event_context(actor=get_actor):
        users.append("late")
        publish()
    assert [(event.data["id"], event.context) for event in events] == [("login", {}), (7, {"actor": "late"})]


@pytest.mark.parametrize("body_format", ["envelope", "raw", "cloudevents", "cloudevents-binary"])
def test_formats_and_replays(receiver, settings, configure, body_format):
    configure(REDACT={"order.paid": {"email": "drop"}})
    add_endpoint(settings, format=body_format)
    with event_context(**AWKWARD):
        ref = publish({"id": 7, "email": "a@example.com"}, owner=("order", 7))
    inline.run()
    replay(OPERATOR, Endpoint.objects.get(), event_ids=[ref.id], webhook_id="new")
    bodies = deliver(receiver)
    assert len(bodies) == 2
    for body, request in zip(bodies, receiver.requests, strict=True):
        assert body.get("data", body) == {"id": 7}
        if body_format == "envelope":
            assert (body["context"], body["sequence_id"][:4]) == (AWKWARD, "seq_")
            assert request.body.count(b'"context":') == 1
        elif body_format != "raw":
            assert json.loads(body.get("context") or unquote(headers_of(request)["ce-context"])) == AWKWARD


@pytest.mark.parametrize(
    ("condition", "expected"),
    [
        ({"context.actor": {"$ne": "me"}}, ["other", "request", "none"]),
        ({"context": {"actor": "me"}}, ["me"]),
        ({"context.request_id": {"$startsWith": "r"}}, ["request"]),
        ({"context": {"$exists": False}}, ["none"]),
    ],
)
def test_filters(receiver, settings, condition, expected):
    add_endpoint(settings, filter=condition, ordering="fifo")
    contexts = {"me": {"actor": "me"}, "other": {"actor": "x"}, "request": {"request_id": "r1"}, "none": {}}
    for name, values in contexts.items():
        with event_context(**values):
            publish({"name": name, "context": {"actor": "me"}})
    assert [body["data"]["name"] for body in deliver(receiver)] == expected


def test_filter_below_a_value_is_rejected(settings):
    with pytest.raises(InvalidRequest, match="a name in context"):
        add_endpoint(settings, filter={"context.actor.id": 7})


@pytest.mark.parametrize(
    ("values", "message"),
    [
        ({"actor": "é" * 507}, "context: must have at most 1024 bytes"),
        ({"actor": "x" * 10**7}, "context: must have at most 1024 bytes"),
        ({"actor": {"id": 7}}, "context/actor: must be a string"),
        ({"actor": True}, "context/actor: must be a string"),
        ({"actor": "\ud800"}, "context/actor: must not contain"),
        ({"user.id": "7"}, "context: must have names"),
    ],
)
def test_invalid_context(values, message):
    with pytest.raises(InvalidEvent, match=message), event_context(**values):
        pytest.fail("The block has started.")
    functions = {name: lambda value=value: value for name, value in values.items()}
    with pytest.raises(InvalidEvent, match=message), event_context(**functions):
        publish()
    assert not OutboxEntry.objects.exists()


def test_largest_context_counts_toward_the_limit_of_a_body(configure):
    configure(MAX_BODY_BYTES=2_000)
    publish({"text": "x" * 1_000})
    with event_context(actor="é" * 506):
        publish()
        with pytest.raises(EventTooLarge):
            publish({"text": "x" * 1_000})


def test_broadcast_does_not_name_its_actor_to_every_tenant(receiver):
    EndpointFactory(tenant_id="a")
    with event_context(actor="staff:1"), transaction.atomic():
        broadcast("order.paid", {})
    inline.run_jobs()
    assert ["context" in body for body in deliver(receiver)] == [False]


def test_erasure_removes_the_context(receiver):
    EndpointFactory(tenant_id="a")
    with event_context(actor="erased-person"):
        publish(identity="p")
        inline.run()
        publish(identity="p")
    assert Event.objects.get().actor_key
    with transaction.atomic():
        erase_events(identity="p", tenant="a")
    inline.run_jobs()
    assert set(Event.objects.values_list("actor_key", flat=True)) == {None}
    with connection.cursor() as cursor:
        for table in connection.introspection.table_names(cursor):
            cursor.execute(f"SELECT * FROM {table}")
            assert "erased-person" not in repr(cursor.fetchall())
