"""Pydantic schemas as serializers, and the context with which a generated schema is built."""

import pytest
from django.contrib.auth.models import Group
from django.core import checks
from pydantic import BaseModel, RootModel, model_validator
from rest_framework import serializers

from tests.support.connect.model_events import connect, events
from webhooks_app import event_types

pytestmark = pytest.mark.django_db


class GroupOut(BaseModel):
    name: str


class GroupWithConstructor(GroupOut):
    def __init__(self, group):
        super().__init__(name=group.name)


class GroupRoot(RootModel[dict]):
    @model_validator(mode="before")
    @classmethod
    def read(cls, group):
        return {"name": group.name}


@pytest.mark.parametrize("schema", [GroupOut, GroupWithConstructor, GroupRoot])
def test_pydantic_schema_as_serializer(schema):
    connect(schema, Group, only_if_changed=True, include_previous=True)
    group = Group.objects.create(name="a")
    group.name = "b"
    group.save()
    group.delete()
    assert events() == [
        ("created", {"name": "a"}),
        ("updated", {"name": "b", "_previous": {"name": "a"}}),
        ("deleted", {"name": "b"}),
    ]


def test_pydantic_schema_is_registered():
    connect(GroupOut, Group, register_types=True)
    assert event_types.get_event_type("created").schema["properties"].keys() == {"name"}


class GroupSerializer(serializers.ModelSerializer):
    class Meta:
        model = Group
        fields = ("id", "name")


class ReadsTheUser(GroupSerializer):
    def __init__(self, *args, **kwargs):
        super().__init__(*args, **kwargs)
        if "request" in self.context:
            self.organization = self.context["request"].user.organization


class ReadsTheView(GroupSerializer):
    def get_fields(self):
        if "view" in self.context and self.context["view"].action == "list":
            return {}
        return super().get_fields()


class HidesTheName(GroupSerializer):
    def get_fields(self):
        fields = super().get_fields()
        if (request := self.context.get("request")) and not request.user.is_staff:
            del fields["name"]
        return fields


class RequiresARequest(HidesTheName):
    def get_fields(self):
        assert self.context["request"].method == "GET"
        return super().get_fields()


class HasAHyperlink(HidesTheName):
    url = serializers.HyperlinkedIdentityField("admin:auth_group_change", lookup_url_kwarg="object_id")

    class Meta(GroupSerializer.Meta):
        fields = ("id", "name", "url")


@pytest.mark.parametrize(
    ("serializer", "options", "expected"),
    [
        (ReadsTheUser, {}, {"id", "name"}),
        (ReadsTheView, {}, {"id", "name"}),
        (HidesTheName, {}, {"id"}),
        (HidesTheName, {"context": {"request": None}}, {"id", "name"}),
        (RequiresARequest, {}, {"id"}),
        (HasAHyperlink, {}, {"id", "url"}),
    ],
)
def test_generated_schema_describes_what_is_sent(settings, serializer, options, expected):
    settings.WEBHOOKS = {**settings.WEBHOOKS, "VALIDATE_EVENTS": "error"}
    connect(serializer, Group, register_types=True, **options)
    Group.objects.create(name="a")
    [(_, data)] = events()
    assert data.keys() == event_types.get_event_type("created").schema["properties"].keys() == expected


def test_invalid_settings_are_left_to_the_system_checks(settings):
    settings.WEBHOOKS = {**settings.WEBHOOKS, "RETENTION_DAY": 1, "ALERT_EMAIL": "ops@example.com"}
    connect(GroupSerializer, Group, register_types=True)
    assert [message.id for message in checks.run_checks()].count("webhooks_app.E001") == 2
