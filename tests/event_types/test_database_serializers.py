"""A serializer that reads a table is described on first use and in the checks, and not at startup."""

import json
import os
import subprocess
import sys

import pytest
from django.contrib.auth.models import Group
from django.core.checks import run_checks
from django.core.management import call_command
from django.db import connection, transaction
from rest_framework import serializers

from tests.support.api.client import ROOT
from tests.support.commands import run
from tests.support.manual import DOCS
from webhooks_app import connect_model, emit, event_type
from webhooks_app.exceptions import ConfigurationError, InvalidEvent
from webhooks_app.models import OutboxEntry

pytestmark = pytest.mark.django_db


class TicketSerializer(serializers.Serializer):
    id = serializers.IntegerField()
    name = serializers.CharField()

    def __init__(self, *args, **kwargs):
        super().__init__(*args, **kwargs)
        with connection.cursor() as cursor:
            cursor.execute("SELECT name FROM custom_field")
            for (name,) in cursor.fetchall():
                self.fields[name] = serializers.CharField(required=False)


def create_table():
    with connection.cursor() as cursor:
        cursor.execute("CREATE TEMPORARY TABLE custom_field AS SELECT 'color' AS name")


def list_messages(*, is_deployment=False):
    messages = run_checks(tags=["webhooks"], include_deployment_checks=is_deployment)
    return [f"{message.id} {message.msg}" for message in messages if "ticket.created" in message.msg]


def connect_tickets(**options):
    connect_model(Group, events={"created": "ticket.created"}, serializer=TicketSerializer, **options)


def register_tickets(**options):
    event_type("ticket.created", schema=TicketSerializer, **options)


REGISTRATIONS = {
    "generated": [lambda: connect_tickets(register_types=True)],
    "explicit": [register_tickets],
    "twice": [register_tickets, register_tickets],
    "explicit first": [register_tickets, connect_tickets],
    "explicit last": [lambda: connect_tickets(register_types=True), register_tickets],
    "with a previous version": [lambda: register_tickets(version=2, previous_schemas={1: TicketSerializer})],
}


@pytest.mark.parametrize("steps", REGISTRATIONS.values(), ids=REGISTRATIONS)
def test_schema_is_built_when_the_table_exists(client, settings, django_assert_num_queries, steps):
    settings.WEBHOOKS = {**settings.WEBHOOKS, "VALIDATE_EVENTS": "error"}
    with django_assert_num_queries(0):
        for step in steps:
            step()
    assert emit("ticket.created", {}).created
    assert client.get(f"{ROOT}/openapi.json").status_code == 200
    create_table()
    with pytest.raises(InvalidEvent):
        emit("ticket.created", {})
    assert "color" in client.get(f"{ROOT}/schemas/ticket.created.json").json()["properties"]
    assert list_messages(is_deployment=True) == []


def test_missing_table_is_reported_only_where_a_schema_is_needed(tmp_path):
    register_tickets()
    assert list_messages() == []
    (message,) = list_messages(is_deployment=True)
    assert "W025" in message
    assert "custom_field" in message
    file = tmp_path / "lock.json"
    assert "ticket.created" in run("webhooks_schemas", "lock", str(file)).fault
    assert not file.exists()


@pytest.mark.parametrize(
    ("mistake", "expected"),
    [({"personal": ["colour"]}, "include colour"), ({"example": {"id": "7"}}, "does not match")],
)
def test_mistake_is_reported_and_does_not_stop_a_write(tmp_path, caplog, mistake, expected):
    create_table()
    register_tickets(**mistake)
    connect_tickets()
    with transaction.atomic():
        Group.objects.create(name="a")
    assert OutboxEntry.objects.count() == 1
    assert expected in caplog.text
    (message,) = list_messages(is_deployment=True)
    assert "E019" in message
    assert expected in message
    assert expected in run("webhooks_schemas", "lock", str(tmp_path / "lock.json")).fault


def test_missing_row_does_not_stop_the_command_that_adds_it():
    create_table()
    register_tickets(personal=["passport"])
    call_command("check", tags=["webhooks"])
    with connection.cursor() as cursor:
        cursor.execute("INSERT INTO custom_field VALUES ('passport')")
    assert list_messages(is_deployment=True) == []


def test_event_keeps_its_protection_without_the_schema():
    register_tickets(personal=["name"])
    event_type("ticket.closed", schema=TicketSerializer)
    emit("ticket.closed", {"id": 7, "name": "Jo"})
    without_schema = json.loads(OutboxEntry.objects.get().attributes)
    create_table()
    emit("ticket.closed", {"id": 7, "name": "Jo"})
    assert json.loads(OutboxEntry.objects.latest("pk").attributes) == without_schema
    assert ["name"] in without_schema.values()


def test_second_registration_must_be_the_same():
    create_table()
    register_tickets()
    assert list_messages() == []
    register_tickets()
    with pytest.raises(ConfigurationError, match="registered twice"):
        register_tickets(title="Other")


PROJECT = {
    "settings.py": """
SECRET_KEY = "test"
DEBUG = True
INSTALLED_APPS = ["django.contrib.auth", "django.contrib.contenttypes", "webhooks_app", "desk.Config"]
DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "db.sqlite3"}}
MIGRATION_MODULES = {"webhooks_app": None}
WEBHOOKS = {"QUEUE": "poll"}
""",
    "desk.py": """
from django.apps import AppConfig
from webhooks_app import connect_model, event_type

class Config(AppConfig):
    name = "desk"
    path = "."

    def ready(self):
        from django.contrib.auth.models import Group, Permission
        from rest_framework import serializers

        class GroupSerializer(serializers.ModelSerializer):
            class Meta:
                model = Group
                fields = ["id", "name"]

            def __init__(self, *args, **kwargs):
                super().__init__(*args, **kwargs)
                for permission in Permission.objects.all():
                    self.fields[permission.codename] = serializers.BooleanField(default=False)

        events = {"created": "group.created", "updated": "group.updated"}
        connect_model(Group, events=events, serializer=GroupSerializer, register_types=True)
        event_type("group.updated", schema=GroupSerializer, personal=["name"])
""",
}


@pytest.mark.slow
@pytest.mark.once
def test_empty_database_is_migrated(tmp_path):
    for name, source in PROJECT.items():
        (tmp_path / name).write_text(source)
    for arguments in (["migrate"], ["webhooks_schemas", "lock"]):
        result = subprocess.run(
            [
                sys.executable,
                "-W",
                "error::RuntimeWarning",
                "-m",
                "django",
                *arguments,
                "--settings=settings",
            ],
            cwd=tmp_path,
            env={"PATH": os.environ["PATH"], "PYTHONPATH": str(DOCS.parent)},
            capture_output=True,
            text=True,
            check=False,
            timeout=120,
        )
        assert result.returncode == 0, result.stderr
        assert "group." not in result.stderr
    entries = json.loads((tmp_path / "webhooks-schemas.json").read_text())
    assert ["add_group" in entry["schema"]["required"] for entry in entries.values()] == [True, True]
