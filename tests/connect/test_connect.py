"""connect_model() emits events in the transaction of each model change."""

from collections.abc import Iterator
from typing import Any

import pytest
from django.contrib.auth.models import Group
from django.db import transaction
from rest_framework import serializers

from webhooks_app import connect, connect_model
from webhooks_app.exceptions import ConfigurationError
from webhooks_app.models import OutboxEntry

EVENTS = {"created": "group.created", "updated": "group.updated", "deleted": "group.deleted"}


class GroupSerializer(serializers.ModelSerializer):
    class Meta:
        model = Group
        fields = ("id", "name")


@pytest.fixture(autouse=True)
def _disconnect() -> Iterator[None]:
    yield
    connect._connected.clear()


def outbox_entries() -> list[tuple[str, str | None, str | None]]:
    return list(OutboxEntry.objects.order_by("id").values_list("type", "tenant_id", "owner_id"))


@pytest.mark.django_db
@pytest.mark.parametrize("serializer", [GroupSerializer, lambda group: {"id": group.pk, "name": group.name}])
def test_create_update_and_delete_emit_events(serializer: Any) -> None:
    for _ in range(2):  # An app can be imported twice.
        connect_model(Group, events=EVENTS, serializer=serializer, tenant="name", owner=lambda group: group)
    group = Group.objects.create(name="acme")
    group.save()
    key = str(group.pk)
    group.delete()
    assert outbox_entries() == [(name, "acme", key) for name in EVENTS.values()]
    assert b'"data":{"id":%s,"name":"acme"}' % key.encode() in bytes(OutboxEntry.objects.latest("id").body)


@pytest.mark.django_db
def test_rolled_back_change_emits_nothing() -> None:
    connect_model(Group, events=EVENTS, serializer=GroupSerializer)
    with transaction.atomic():
        Group.objects.create(name="acme")
        transaction.set_rollback(True)
    assert outbox_entries() == []


@pytest.mark.django_db
def test_unselected_operations_and_bulk_changes_emit_nothing() -> None:
    """This is a documented limitation."""
    connect_model(Group, events={"deleted": "group.deleted"}, serializer=GroupSerializer)
    Group.objects.bulk_create([Group(name="a"), Group(name="b")])
    Group.objects.filter(name="a").update(name="x")
    assert outbox_entries() == []
    Group.objects.all().delete()
    assert len(outbox_entries()) == 2, "Django deletes row by row where somebody listens"


@pytest.mark.django_db(transaction=True)
def test_save_outside_atomic_block_emits_event() -> None:
    connect_model(Group, events=EVENTS, serializer=GroupSerializer)
    group = Group.objects.create(name="acme")
    group.delete()  # Django's own transaction
    assert [name for name, *_ in outbox_entries()] == ["group.created", "group.deleted"]


@pytest.mark.parametrize("events", [{}, {"saved": "group.saved"}])
def test_operation_names_are_validated(events: dict[str, str]) -> None:
    with pytest.raises(ConfigurationError, match="created, updated, deleted"):
        connect_model(Group, events=events, serializer=GroupSerializer)


@pytest.mark.django_db(transaction=True)
def test_change_without_an_event_needs_no_transaction() -> None:
    connect_model(Group, events={"deleted": "group.deleted"}, serializer=GroupSerializer)
    Group.objects.create(name="acme").save()
    assert outbox_entries() == []


def test_a_model_is_connected_once() -> None:
    connect_model(Group, events={"deleted": "group.deleted"}, serializer=GroupSerializer)
    with pytest.raises(ConfigurationError, match="in one call"):
        connect_model(Group, events={"created": "group.created"}, serializer=GroupSerializer)


@pytest.mark.parametrize(
    ("event", "values"), [("order paid", {}), ("webhook.disabled", {}), ("order.paid", {"tennant": "name"})]
)
def test_invalid_arguments_are_reported_before_a_save(event: str, values: dict[str, str]) -> None:
    with pytest.raises(ConfigurationError):
        connect_model(Group, events={"created": event}, serializer=GroupSerializer, **values)
