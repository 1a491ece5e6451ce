"""The password field of a user model is left out of model events, their schemas and their examples."""

import json
from dataclasses import dataclass
from typing import Annotated

import pytest
from django.apps.registry import Apps
from django.contrib.admin.models import ADDITION, LogEntry
from django.contrib.auth.base_user import AbstractBaseUser
from django.contrib.auth.models import Group, User
from django.core import serializers as django_serializers
from django.db import models
from django.forms import model_to_dict
from django.http import HttpRequest
from django.utils.functional import SimpleLazyObject
from pydantic import AliasPath, BaseModel, BeforeValidator, Field
from rest_framework import serializers

from tests.support.connect.model_events import connect, events, updates
from webhooks_app import connect_django_webhook_models, event_type, event_types
from webhooks_app.connect.bindings import registry
from webhooks_app.destinations.published_types import publish_event_type

pytestmark = pytest.mark.django_db

HASH = "pbkdf2_sha256$1000000$salt$markermarkermarkermarker"
OTHER_HASH = HASH.replace("salt", "pepper")


@pytest.fixture(autouse=True)
def strict_validation(configure):
    configure(VALIDATE_EVENTS="error")


def build_serializer(model, fields, depth=0, **declared):
    meta = type("Meta", (), {"model": model, "fields": fields, "depth": depth})
    return type(f"{model.__name__}Serializer", (serializers.ModelSerializer,), {"Meta": meta, **declared})


UserSerializer = build_serializer(User, ["username", "password"])
DeepSerializer = build_serializer(LogEntry, ["user"], depth=1)


class PlainUser(serializers.Serializer):
    username = serializers.CharField()
    secret = serializers.CharField(source="password")


class UserOut(BaseModel):
    username: str
    password: str = Field(serialization_alias="secret")


class EntryOut(BaseModel):
    user: UserOut | None
    secret: str = Field(validation_alias=AliasPath("user", "password"))


class GroupOut(BaseModel):
    user_set: Annotated[list[UserOut], BeforeValidator(lambda manager: list(manager.all()))]


@dataclass
class UserData:
    username: str
    password: str


def create_entry(password=HASH):
    user = User.objects.create(username="ann", password=password)
    LogEntry.objects.create(user=user, action_flag=ADDITION)


def assert_omitted(value):
    text = json.dumps(value)
    assert "username" in text
    for word in ("marker", "password", "secret"):
        assert word not in text.lower()


@pytest.mark.parametrize("password", [HASH, ""])
@pytest.mark.parametrize(
    ("model", "serializer"),
    [
        (User, UserSerializer),
        (User, PlainUser),
        (User, UserOut),
        (LogEntry, DeepSerializer),
        (LogEntry, EntryOut),
        (LogEntry, build_serializer(LogEntry, ["author"], author=PlainUser(source="user"))),
        (User, build_serializer(User, ["login"], login=PlainUser(source="*"))),
        (
            LogEntry,
            build_serializer(
                LogEntry,
                ["username", "secret"],
                username=serializers.CharField(source="user.username"),
                secret=serializers.CharField(source="user.password"),
            ),
        ),
    ],
)
def test_password_is_left_out_of_data_schema_and_example(model, serializer, password):
    connect(serializer, model, register_types=True)
    create_entry(password)
    published = publish_event_type(event_types.get_event_type("created"))
    for value in (events(), published.sent_schema, published.sent_example):
        assert_omitted(value)


@pytest.mark.parametrize(
    "serializer",
    [
        build_serializer(Group, ["members"], members=PlainUser(source="user_set", many=True)),
        GroupOut,
        lambda group: [model_to_dict(user, ["username", "password"]) for user in group.user_set.all()],
        lambda group: {"members": group.user_set.values()},
        lambda group: {"members": UserSerializer(group.user_set.all(), many=True).data},
        lambda group: [UserData(user.username, user.password) for user in group.user_set.all()],
    ],
)
@pytest.mark.parametrize("password", [HASH, ""])
def test_lists_of_users(serializer, password):
    group = Group.objects.create(name="staff")
    group.user_set.add(User.objects.create(username="ann", password=password))
    connect(serializer, Group)
    group.save()
    assert_omitted(events())


@pytest.mark.parametrize("options", [{}, {"use_loaded_relations": True}])
@pytest.mark.parametrize(
    ("serializer", "expected"),
    [
        (lambda entry: {"password": entry.user.password, "n": 1}, {"n": 1}),
        (lambda entry: {"hash": entry.user.password}, {"hash": ""}),
        (lambda entry: [f"ann:{entry.user.password}"], ["ann:"]),
    ],
)
def test_value_that_a_function_has_read(serializer, expected, options):
    connect(serializer, LogEntry, **options)
    create_entry()
    assert events() == [("created", expected)]


def test_user_in_an_attribute_of_the_row():
    user = User.objects.create(username="ann", password=HASH)
    connect(lambda group: {"editor": group.editor.password}, Group)
    group = Group(name="staff")
    group.editor = SimpleLazyObject(lambda: user)
    assert group.editor.pk
    group.save()
    assert events() == [("created", {"editor": ""})]


def test_nested_serializer_that_cannot_list_its_fields():
    class NeedsRequest(serializers.Serializer):
        def get_fields(self):
            return self.context["request"].fields

    connect(build_serializer(LogEntry, ["content_type"], content_type=NeedsRequest()), LogEntry)
    create_entry()
    assert events() == [("created", {"content_type": None})]


def test_djangos_own_serializer():
    connect(lambda user: django_serializers.serialize("json", [user]), User)
    create_entry()
    assert json.loads(events()[0][1])[0]["fields"]["password"] == ""


def test_projects_own_use_of_its_serializer_is_unchanged():
    connect(DeepSerializer, LogEntry, register_types=True)
    assert "password" in json.dumps(event_type("entry.exported", schema=DeepSerializer).schema)
    create_entry()
    assert DeepSerializer(LogEntry.objects.get()).data["user"]["password"] == HASH


def test_serializer_that_removes_the_password_itself():
    class CarefulSerializer(UserSerializer):
        def to_representation(self, instance):
            data = super().to_representation(instance)
            data["has_login"] = bool(data.pop("password"))
            return data

    connect(CarefulSerializer, User)
    create_entry()
    assert events() == [("created", {"username": "ann", "has_login": True})]


@pytest.mark.parametrize("step", [1, -1])
@pytest.mark.parametrize("example", [{"username": "ann"}, {"username": "ann", "password": "marker"}])
@pytest.mark.parametrize("serializer", [UserSerializer, lambda user: UserSerializer(user).data])
def test_registered_type_of_a_connection(serializer, example, step):
    steps = [
        lambda: event_type("created", schema=UserSerializer, example=example, personal=["password"]),
        lambda: connect(serializer, User),
    ]
    for register in [*steps[::step], steps[0]]:
        register()
    create_entry()
    published = publish_event_type(event_types.get_event_type("created"))
    for value in (events(), published.sent_schema, published.sent_example):
        assert_omitted(value)


def change(**values):
    user = User.objects.get()
    vars(user).update(values)
    user.save()


@pytest.mark.parametrize("serializer", [UserSerializer, model_to_dict])
@pytest.mark.parametrize("first_password", [HASH, ""])
def test_new_password_alone_is_no_change(serializer, first_password):
    create_entry(first_password)
    connect(serializer, User, only_if_changed=True, include_previous=True)
    change(password=OTHER_HASH)
    assert events() == []
    change(password=HASH, username="bob")
    assert [data["_previous"] for data in updates()] == [{"username": "ann"}]
    assert_omitted(events())


@pytest.mark.parametrize("serializer", [UserSerializer, model_to_dict])
def test_named_password_is_still_compared(serializer):
    create_entry()
    connect(serializer, User, only_if_changed=["password"], include_previous=True)
    change(username="bob")
    assert events() == []
    change(password=OTHER_HASH)
    assert len(updates()) == 1
    assert_omitted(events())


@pytest.mark.parametrize("fork", [False, True])
def test_django_webhook_bridge(fork):
    connect_django_webhook_models(["auth.User"], fork=fork)
    create_entry()
    User.objects.get().delete()
    assert len(events()) == 2
    assert_omitted(events())


class Isolated(models.Model):
    class Meta:
        abstract = True
        app_label = "passwords"
        apps = Apps(["tests.support.connect"])


class Member(AbstractBaseUser, Isolated):
    username = models.CharField(max_length=20)
    USERNAME_FIELD = "username"

    class Meta(Isolated.Meta):
        pass


class Guest(Member):
    class Meta(Isolated.Meta):
        proxy = True


class Manager(Member):
    class Meta(Isolated.Meta):
        pass


class Network(Isolated):
    password = models.CharField(max_length=128)
    owner = models.ForeignKey(Member, models.CASCADE)


def serialize(serializer, row):
    """Return the data of a row whose model has no table."""
    connect(serializer, type(row), register_types=True)
    return registry[type(row)].serializer(row).data


@pytest.mark.parametrize("model", [Member, Guest, Manager])
@pytest.mark.parametrize("is_function", [False, True])
def test_every_kind_of_user_model(model, is_function):
    serializer = model_to_dict if is_function else build_serializer(model, "__all__")
    assert_omitted(serialize(serializer, model(username="ann", password=HASH)))


@pytest.mark.parametrize("passwords", [(OTHER_HASH, HASH), ("", "")])
@pytest.mark.parametrize("is_function", [False, True])
def test_password_of_another_model_stays(passwords, is_function):
    def read(network):
        return {**model_to_dict(network), "owner": model_to_dict(network.owner)}

    network = Network(password=passwords[0], owner=Member(username="ann", password=passwords[1]))
    data = serialize(read if is_function else build_serializer(Network, "__all__", depth=1), network)
    assert data["password"] == passwords[0]
    assert_omitted(data["owner"])
    assert is_function or "password" in event_types.get_event_type("created").schema["properties"]


@pytest.mark.parametrize(
    "read",
    [
        lambda context: UserSerializer(context["user"]).data,
        lambda context: UserSerializer([context["user"]], many=True).data,
        lambda context: UserSerializer(context["cache"]["user"]).data,
        lambda context: {"password": context["user"].password},
        lambda context: {"password": context["request"].user.password},
    ],
)
def test_user_that_was_loaded_before_the_save(read):
    user = User(username="ann", password=HASH)
    request = HttpRequest()
    request.user = SimpleLazyObject(lambda: user)
    declared = {
        "editor": serializers.SerializerMethodField(),
        "get_editor": lambda self, _: read(self.context),
    }
    context = {"user": user, "request": request, "cache": {"user": User(username="bo", password=OTHER_HASH)}}
    connect(build_serializer(Group, ["editor"], **declared), Group, context=context)
    Group.objects.create(name="editors")
    assert len(events()) == 1
    assert "marker" not in str(events())


def test_serializer_that_needs_its_context_and_returns_plain_data():
    class Serializer(serializers.Serializer):
        def __init__(self, *args, **kwargs):
            super().__init__(*args, **kwargs)
            self.language = self.context["language"]

        @property
        def data(self):
            return {"language": self.language}

    connect(Serializer, Group, context={"language": "de"})
    Group.objects.create(name="editors")
    assert events() == [("created", {"language": "de"})]
