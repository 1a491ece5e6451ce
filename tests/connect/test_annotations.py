"""A project's functions work if their annotations name something that is imported only for type checking."""

from dataclasses import dataclass
from functools import partial, wraps
from typing import TYPE_CHECKING, Annotated

import pytest
from django.contrib.auth.models import Group
from django.core import checks
from django.db import transaction
from django.db.models.signals import post_save
from pydantic import BaseModel
from rest_framework import serializers

from tests.support.connect.model_events import connect, events
from webhooks_app import on_event, signals
from webhooks_app.inbound import webhook, webhook_handler
from webhooks_app.models import OutboxEntry

if TYPE_CHECKING:
    from shop import Row, Value

pytestmark = pytest.mark.django_db


def build_callables(result):
    """Return one callable of each kind that takes a row and returns `result`."""

    def reads_row(row: Row) -> Value:
        return row.name and result

    def ignores_row(row: Annotated[Row, f"{result}"]) -> Value | None:
        return result

    def with_option(option: Value, row: Row) -> Value:
        return option

    @wraps(reads_row)
    def decorated(*args: Value) -> Value:
        return reads_row(*args)

    class Reader:
        def __call__(self, row: Row) -> Value:
            return result

        @classmethod
        def read(cls, row: Row) -> Value:
            return result

    return [
        *(reads_row, ignores_row, partial(with_option, result), decorated),
        *(Reader(), Reader().__call__, Reader.read),
    ]


class NameSerializer(serializers.Serializer):
    name = serializers.CharField()


@pytest.mark.parametrize("kind", range(len(build_callables(None))))
@pytest.mark.parametrize("has_context", [False, True])
def test_arguments_of_connect_model(kind, has_context):
    results = {"tenant": "acme", "identity": "ann", "environment": "test", "channels": ["eu"]}
    results |= {"condition": True, "subject": "group"}
    results |= {"context": {}} if has_context else {"serializer": {"name": "staff"}}
    arguments = {name: build_callables(result)[kind] for name, result in results.items()}
    connect(model=Group, **{"serializer": NameSerializer, **arguments})
    assert [message for message in checks.run_checks(databases=[]) if message.is_serious()] == []
    with transaction.atomic():
        Group.objects.create(name="staff")
    assert events() == [("created", {"name": "staff"})]
    entry = OutboxEntry.objects.get()
    assert (entry.tenant_id, entry.identity_id, entry.environment) == ("acme", "ann", "test")


class FromRow(BaseModel):
    name: str

    def __init__(self, row: Row) -> None:
        super().__init__(name=row.name)


class FromKeywords(BaseModel):
    name: str

    def __init__(self, **values: Value) -> None:
        super().__init__(**values)


@dataclass
class Data:
    name: str

    def __init__(self, row: Row) -> None:
        self.name = row.name


@pytest.mark.parametrize("serializer", [FromRow, FromKeywords, Data])
def test_class_as_serializer(serializer):
    connect(serializer, Group)
    Group.objects.create(name="staff")
    assert events() == [("created", {"name": "staff"})]


def test_receivers_handlers_and_views(listen, settings, rf):
    settings.DEBUG = True  # Django inspects receivers only in this mode.
    senders = []

    def receive(sender: Value, **arguments: Value) -> Value:
        senders.append(sender)

    def handle(argument: Value) -> Value:
        pass

    listen(post_save, Group, receive)
    listen(signals.endpoint_disabled, None, receive)
    on_event("other")(handle)
    webhook_handler("stripe")(handle)
    view = webhook(build_callables(["whsec_" + "A" * 32])[1])(handle)
    assert view(rf.post("/", {}, "application/json")).status_code == 401
    connect(NameSerializer, Group)
    Group.objects.create(name="staff")
    assert (senders, len(events())) == ([Group], 1)
