"""A connected row that exceeds the size limit is written, and its event names the fields that it lacks."""

import json
from copy import deepcopy

import pytest
from django.contrib.admin.models import LogEntry
from django.contrib.auth.models import Group, Permission, User
from django.db import transaction
from django.urls import reverse
from jsonschema import Draft202012Validator
from pydantic import BaseModel, ConfigDict, Field

from tests.support.pipeline.driving import tick
from tests.support.pipeline.factories import EndpointFactory
from tests.support.pipeline.fixtures import receiver
from webhooks_app import connect_django_webhook_models, connect_model, emit, endpoints, event_type
from webhooks_app.core.events.payload import remove_paths
from webhooks_app.exceptions import EventTooLarge, InvalidEvent
from webhooks_app.models import OutboxEntry

__all__ = ["receiver"]

pytestmark = pytest.mark.django_db

EVENTS = {action: f"group.{action}" for action in ("created", "updated", "deleted")}
LIMIT = 262_144
LONG = "x" * 270_000


class Owner(BaseModel):
    id: str
    notes: str


class Row(BaseModel):
    model_config = ConfigDict(extra="forbid")

    id: str
    name: str = Field(max_length=150)
    count: int
    text: str
    tags: list[str]
    settings: dict[str, str]
    owner: Owner


class Wrapper(BaseModel):
    row: Row


def build_row(**values):
    owner = {"id": "o1", "notes": ""}
    return {
        "id": "r1",
        "name": "a",
        "count": 1,
        "text": "",
        "tags": [],
        "settings": {},
        "owner": owner,
        **values,
    }


def connect(data, **options):
    connect_model(
        Group, events=EVENTS, serializer=lambda _: deepcopy(data), tenant=lambda _: "acme", **options
    )


def read_stored_data():
    bodies = [bytes(entry.body) for entry in OutboxEntry.objects.order_by("pk")]
    assert max(map(len, bodies)) <= LIMIT
    return [json.loads(body)["data"] for body in bodies]


def read_sent_data(receiver, endpoint):
    return [json.loads(request.body)["data"] for request in receiver.to(endpoint)]


def test_large_row_can_be_saved_and_deleted():
    connect({"id": 7, "text": LONG})
    group = Group.objects.create(name="a")
    group.save()
    group.delete()
    assert read_stored_data() == [{"id": 7, "_omitted": ["text"]}] * 3
    with pytest.raises(EventTooLarge), transaction.atomic():
        emit("group.updated", {"id": 7, "text": LONG})


@pytest.mark.parametrize("is_wrapped", [False, True])
@pytest.mark.parametrize(
    ("values", "omitted"),
    [
        ({"text": LONG}, ["text"]),
        ({"text": "é\n" * 70_000}, ["text"]),
        ({"tags": ["tag"] * 50_000, "text": "x" * 200_000}, ["tags"]),
        ({"tags": [LONG], "text": LONG}, ["tags", "text"]),
        ({"owner": {"id": "o1", "notes": LONG}}, ["owner.notes"]),
        ({"settings": {f"key{number}": "on" for number in range(30_000)}}, ["settings"]),
    ],
    ids=["text", "escapes", "largest-first", "two", "nested", "map"],
)
def test_shortened_event_matches_the_published_schema(client, configure, values, omitted, is_wrapped):
    configure(VALIDATE_EVENTS="error")
    data = build_row(**values)
    if is_wrapped:
        data = {"row": data}
        omitted = [f"row.{path}" for path in omitted]
    event_type("group.created", schema=Wrapper if is_wrapped else Row)
    connect(data)
    Group.objects.create(name="a")
    (stored,) = read_stored_data()
    assert stored == remove_paths(data, frozenset(omitted)) | {"_omitted": omitted}
    schema = fetch_schema(client, "group.created")
    Draft202012Validator(schema).validate(stored)
    assert "_omitted" in schema["properties"]


def fetch_schema(client, name):
    return client.get(reverse("webhooks_app:schema", args=[name])).json()


def test_only_long_fields_of_model_events_become_optional(client):
    event_type("group.created", schema=Row)
    event_type("report.created", schema=Row)
    connect(build_row())
    assert fetch_schema(client, "group.created")["required"] == ["id", "name", "count"]
    assert fetch_schema(client, "report.created")["required"] == list(build_row())


@pytest.mark.parametrize("size", range(LIMIT - 460, LIMIT - 420, 7))
def test_event_near_the_limit_fits(size):
    connect({"id": 7, "first": "x" * 300, "second": "x" * size, "third": LONG})
    Group.objects.create(name="a")
    assert "third" in read_stored_data()[0]["_omitted"]


def test_complete_data_is_validated(configure):
    configure(VALIDATE_EVENTS="error")
    event_type("group.created", schema=Row)
    connect(build_row(text=LONG, count="one"))
    with pytest.raises(InvalidEvent, match="/data/count"), transaction.atomic():
        Group.objects.create(name="a")


def test_previous_values_are_shortened_too():
    group = Group.objects.create(name="a")
    connect_model(
        Group,
        events=EVENTS,
        serializer=lambda group: {"id": 7, "name": group.name, "text": group.name * 270_000},
        only_if_changed=["text"],
        include_previous=True,
    )
    group.name = "b"
    group.save()
    group.save()
    assert read_stored_data() == [
        {"id": 7, "name": "b", "_previous": {"name": "a"}, "_omitted": ["_previous.text", "text"]}
    ]


def test_event_that_grows_in_its_transaction_is_shortened():
    connect_model(
        Group,
        events=EVENTS,
        serializer=lambda group: {"id": 7, "text": LONG if group.permissions.exists() else ""},
    )
    with transaction.atomic():
        group = Group.objects.create(name="a")
        emit("report.created", {})
        group.permissions.add(Permission.objects.first())
    assert {"id": 7, "_omitted": ["text"]} in read_stored_data()


def test_django_webhook_bridge_sends_a_large_row():
    connect_django_webhook_models([LogEntry])
    entry = LogEntry.objects.create(user=User.objects.create(), action_flag=1, change_message=LONG)
    (data,) = read_stored_data()
    assert (data["id"], data["_omitted"]) == (entry.pk, ["change_message"])


def test_endpoint_learns_only_of_the_fields_that_it_would_receive(receiver, configure):
    configure(REDACT={"group.*": {"secret": "drop", "tokens": "hash"}})
    event_type("group.created", personal=["contacts"])
    connect({"id": 7, "text": LONG, "secret": LONG, "tokens": {"abc": LONG}, "contacts": {"jo@x.test": LONG}})
    thin, fat, snapshot, narrow = (
        EndpointFactory(tenant_id="acme", events=["group.created"]) for _ in range(4)
    )
    endpoints.update(fat, payload_mode="fat", acknowledged_fields=["group.created:contacts"])
    endpoints.update(snapshot, payload_mode="snapshot", fields=["id", "text"])
    endpoints.update(narrow, payload_mode="snapshot", fields=["id"])
    Group.objects.create(name="a")
    tick()
    assert read_sent_data(receiver, thin)[0]["_omitted"] == ["text", "tokens"]
    assert read_sent_data(receiver, fat)[0]["_omitted"] == ["contacts.jo@x.test", "text", "tokens"]
    assert read_sent_data(receiver, snapshot) == [{"id": 7, "_omitted": ["text"]}]
    assert read_sent_data(receiver, narrow) == [{"id": 7}]


def convert(event_type, data, source, target):
    return {name: data[name] for name in ("id", "text") if name in data}


def convert_to_frozendict(*arguments):
    return frozendict(convert(*arguments))


@pytest.mark.parametrize("converter", ["convert", "convert_to_frozendict"])
def test_converted_event_names_its_omitted_fields(receiver, client, configure, converter):
    configure(PAYLOAD_CONVERTER=f"{__name__}.{converter}")
    previous = {
        "properties": {"id": {}, "text": {}},
        "required": ["id", "text"],
        "additionalProperties": False,
    }
    event_type("group.created", version=2, schema=Row, previous_schemas={1: previous})
    connect(build_row(text=LONG))
    endpoint = EndpointFactory(tenant_id="acme", events=["group.*"])
    endpoints.pin(endpoint, "group.created", 1, only=True)
    Group.objects.create(name="a")
    tick()
    (data,) = read_sent_data(receiver, endpoint)
    assert data == {"id": "r1", "_omitted": ["text"]}
    Draft202012Validator(fetch_schema(client, "group.created@v1")).validate(data)
