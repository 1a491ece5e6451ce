"""A model's life as events, in the transaction of each change."""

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


def told() -> list[tuple[str, str | None, str | None]]:
    return list(OutboxEntry.objects.order_by("id").values_list("type", "tenant_id", "owner_id"))


@pytest.mark.django_db
@pytest.mark.parametrize("serializer", [GroupSerializer, lambda group: {"id": group.pk, "name": group.name}])
def test_a_life(serializer: Any) -> None:
    for _ in range(2):  # as when an app is imported twice
        connect_model(Group, events=EVENTS, serializer=serializer, tenant="name", owner=lambda group: group)
    group = Group.objects.create(name="acme")
    group.save()
    key = str(group.pk)
    group.delete()
    assert told() == [(name, "acme", key) for name in EVENTS.values()]
    assert b'"data":{"id":%s,"name":"acme"}' % key.encode() in bytes(OutboxEntry.objects.latest("id").body)


@pytest.mark.django_db
def test_what_is_rolled_back_is_not_told() -> None:
    connect_model(Group, events=EVENTS, serializer=GroupSerializer)
    with transaction.atomic():
        Group.objects.create(name="acme")
        transaction.set_rollback(True)
    assert told() == []


@pytest.mark.django_db
def test_other_moments_and_mass_changes_tell_nothing() -> None:
    """As the docstring says."""
    connect_model(Group, events={"deleted": "group.deleted"}, serializer=GroupSerializer)
    Group.objects.bulk_create([Group(name="a"), Group(name="b")])
    Group.objects.filter(name="a").update(name="x")
    assert told() == []
    Group.objects.all().delete()
    assert len(told()) == 2, "Django deletes row by row where somebody listens"


@pytest.mark.django_db(transaction=True)
def test_save_outside_atomic_block_emits_event() -> None:
    connect_model(Group, events=EVENTS, serializer=GroupSerializer)
    group = Group.objects.create(name="acme")
    group.delete()  # Django's own transaction
    assert [name for name, *_ in told()] == ["group.created", "group.deleted"]


@pytest.mark.parametrize("events", [{}, {"saved": "group.saved"}])
def test_moments_have_names(events: dict[str, str]) -> None:
    with pytest.raises(ConfigurationError, match="created, updated, deleted"):
        connect_model(Group, events=events, serializer=GroupSerializer)


@pytest.mark.django_db(transaction=True)
def test_what_is_not_told_needs_no_transaction() -> None:
    connect_model(Group, events={"deleted": "group.deleted"}, serializer=GroupSerializer)
    Group.objects.create(name="acme").save()
    assert told() == []


def test_a_model_is_connected_once() -> None:
    connect_model(Group, events={"deleted": "group.deleted"}, serializer=GroupSerializer)
    with pytest.raises(ConfigurationError, match="in one call"):
        connect_model(Group, events={"created": "group.created"}, serializer=GroupSerializer)


@pytest.mark.parametrize(
    ("event", "values"), [("order paid", {}), ("webhook.disabled", {}), ("order.paid", {"tennant": "name"})]
)
def test_mistakes_are_told_before_a_row_is_saved(event: str, values: dict[str, str]) -> None:
    with pytest.raises(ConfigurationError):
        connect_model(Group, events={"created": event}, serializer=GroupSerializer, **values)
