"""A serializer's write-only fields can be personal or redacted, although its schema lacks them."""

import pytest
from django.core.checks import run_checks
from rest_framework import serializers

from tests.support.memory_queue import QUEUE_URL, allow_memory_queue, deliver
from webhooks_app import create_endpoint, event_type
from webhooks_app.exceptions import ConfigurationError

__all__ = ["allow_memory_queue"]

pytestmark = pytest.mark.django_db


class Card(serializers.Serializer):
    brand = serializers.CharField()
    number = serializers.CharField(write_only=True)


class Account(serializers.Serializer):
    name = serializers.CharField()
    password = serializers.CharField(write_only=True)
    cards = Card(many=True)
    backup = Card(write_only=True)


def test_write_only_fields_can_be_personal():
    personal = ["password", "cards.number", "backup.brand"]
    definition = event_type("user.made", schema=Account, personal=personal)
    assert set(definition.published_schema["properties"]) == {"name", "cards"}
    create_endpoint(QUEUE_URL, ["*"], platform=True)
    data = {
        "name": "Ann",
        "password": "x",
        "cards": [{"brand": "a", "number": "1"}],
        "backup": {"brand": "b"},
    }
    assert deliver("user.made", data)["data"] == {"name": "Ann", "cards": [{"brand": "a"}], "backup": {}}


@pytest.mark.parametrize("path", ["pasword", "cards.cvc", "backup.cvc", "password.hash"])
def test_misspelled_personal_field_is_still_rejected(path):
    with pytest.raises(ConfigurationError, match="not in its schema"):
        event_type("user.made", schema=Account, personal=[path])


def test_redacting_a_write_only_field_causes_no_warning(configure):
    event_type("user.made", schema=Account)
    configure(REDACT={"user.*": {"password": "drop", "pasword": "drop"}})
    [message] = [message.msg for message in run_checks(tags=["webhooks"]) if message.id.endswith("E020")]
    assert "pasword" in message
