"""The options of `connect_django_webhook_models()`. tests/hosts compares it with the real package."""

import json
from typing import Any

import pytest
from django.contrib.auth.models import User

from webhooks_app import connect_django_webhook_models
from webhooks_app.exceptions import ConfigurationError
from webhooks_app.testing import captured_events


class TypeNameEncoder(json.JSONEncoder):
    def default(self, o: Any) -> str:
        return type(o).__name__


@pytest.mark.django_db
def test_configured_encoder_and_emit_arguments(settings: Any):
    settings.DJANGO_WEBHOOK = {"PAYLOAD_ENCODER_CLASS": f"{__name__}.TypeNameEncoder"}
    connect_django_webhook_models(["auth.user"], tenant="username")
    with captured_events() as events:
        User.objects.create(username="acme")
    (event,) = events
    assert (event.type, event.tenant, event.data["date_joined"]) == (
        "auth.User/create",
        "acme",
        "datetime",
    )


@pytest.mark.parametrize("label", ["User", "auth.Missing"])
def test_unknown_model(label: str):
    with pytest.raises(ConfigurationError, match="not an installed model"):
        connect_django_webhook_models([label])


def public(user):
    return {"username": user.username}


@pytest.mark.django_db
@pytest.mark.parametrize("fork", [None, False])
@pytest.mark.parametrize(
    "old_settings",
    [
        {"SERIALIZER_CLASS": f"{__name__}.public"},
        {"MODEL_SERIALIZERS": {"auth.User": public}, "SERIALIZER_CLASS": "builtins.vars"},
    ],
)
def test_serializer_settings_of_the_fork_limit_the_data(settings: Any, old_settings: Any, fork: bool | None):
    settings.DJANGO_WEBHOOK = old_settings
    connect_django_webhook_models(["auth.User"], fork=fork)
    with captured_events() as events:
        User.objects.create(username="acme", password="secret")
    assert [event.data for event in events] == [{"username": "acme"}]


def test_missing_serializer_is_not_ignored(settings: Any):
    settings.DJANGO_WEBHOOK = {"MODEL_SERIALIZERS": {"auth.User": "django_webhook.gone"}}
    with pytest.raises(ConfigurationError, match="cannot be imported"):
        connect_django_webhook_models(["auth.User"])
