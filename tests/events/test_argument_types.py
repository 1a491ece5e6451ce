"""An argument means the same in every function that emits events, whatever its Python type."""

import json
from datetime import timedelta
from enum import Enum, IntEnum
from functools import partial
from types import SimpleNamespace

import pytest
from django.contrib.sessions.models import Session
from django.utils import timezone
from hypothesis import given, settings

from tests.support.emit_arguments import ARGUMENTS, read_stored_rows
from tests.support.pipeline.factories import EndpointFactory
from tests.support.pipeline.fixtures import receiver
from webhooks_app import cancel_event, emit, emit_many, endpoints, has_subscribers
from webhooks_app.actions.access.actor import Actor
from webhooks_app.db.tenancy import ask_backend_for_partner
from webhooks_app.models import OutboxEntry
from webhooks_app.worker import inline

__all__ = ["receiver"]

pytestmark = pytest.mark.django_db

Name = Enum("Name", {"PAID": "order.paid", "ACME": "acme", "ANN": "ann", "TEST": "test"}, type=str)
Shop = Enum("Shop", {"MAIN": 7}, type=int)


@pytest.mark.slow
@settings(max_examples=60)
@given(ARGUMENTS)
def test_every_function_stores_the_plain_values(arguments):
    rows, expected = read_stored_rows("default", arguments)
    assert rows == dict.fromkeys(rows, expected)


def test_events_with_string_enums_arrive(receiver):
    endpoint = EndpointFactory(
        tenant_id="acme", events=["order.paid"], identity_ids=["ann"], environment="test"
    )
    values = {"type": Name.PAID, "tenant": Name.ACME, "identity": Name.ANN, "environment": Name.TEST}
    assert has_subscribers(**values)
    emit_many([{**values, "data": {}}] * 2)
    inline.run()
    assert [json.loads(request.body)["type"] for request in receiver.to(endpoint)] == ["order.paid"] * 2


def test_event_is_canceled_with_string_enums():
    tomorrow = timezone.now() + timedelta(days=1)
    emit("order.paid", {}, tenant="acme", environment="test", event_id="ann", deliver_at=tomorrow)
    assert cancel_event(Name.ANN, tenant=Name.ACME, environment=Name.TEST)


@pytest.mark.parametrize(
    "use",
    [
        lambda value: emit("order.paid", {}, tenant=value),
        lambda value: emit("order.paid", {}, identity=value),
        lambda value: emit("order.paid", {}, subject=value),
        lambda value: emit("order.paid", {}, owner=("shop", value)),
        lambda value: emit("order.paid", {}, channels=[value]),
        lambda value: has_subscribers("order.paid", tenant=value),
        lambda value: endpoints.list(tenant=value),
        lambda value: Actor(kind="user", id="1", scope="tenant", scope_id=value),
        lambda value: ask_backend_for_partner(SimpleNamespace(partner_of=lambda _: value), "acme"),
    ],
)
def test_only_an_ambiguous_enum_is_rejected(use):
    for value in (7, IntEnum("Number", {"MAIN": 7}).MAIN, Name.ACME, str(Shop.MAIN)):
        use(value)
    with pytest.raises((ValueError, TypeError), match=r"could mean 'Shop\.MAIN' or '7'"):
        use(Shop.MAIN)


@pytest.mark.parametrize(
    ("data", "warnings"),
    [('{"email": "a@example.com"}', 1), (" [1]\n", 1), ("[draft] Hello", 0), ("", 0), ({"text": "{}"}, 0)],
)
def test_json_text_as_data_is_stored_unchanged_with_one_warning_per_type(data, warnings, caplog):
    types = ["order.paid", "order.shipped"]
    for event_type in types:
        emit(event_type, data)
        emit_many([{"type": event_type, "data": data}])
    assert [json.loads(bytes(entry.body))["data"] for entry in OutboxEntry.objects.all()] == [data] * 4
    assert caplog.text.count("JSON text") == warnings * len(types)
    assert "a@example.com" not in caplog.text


def test_primary_key_that_prints_as_the_name_of_an_enum_is_rejected():
    row = Session.objects.create(pk=Name.ACME, expire_date=timezone.now())
    emit("order.paid", {}, tenant=Session.objects.get())
    for use in (partial(emit, "order.paid", {}), endpoints.list):
        with pytest.raises(ValueError, match=r"could mean 'Name\.ACME' or 'acme'"):
            use(tenant=row)
