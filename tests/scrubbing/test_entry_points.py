"""Each entry point installs the filter, because a project can import the SDK after Django has started."""

import io
import sys
from contextlib import suppress
from types import ModuleType
from unittest.mock import Mock

import pytest
from django.core.management import get_commands, load_command_class
from django.test import Client
from django.utils import timezone

import webhooks_app
from webhooks_app import conf, endpoints, inbound, scrubbing, tasks
from webhooks_app.actions.access.actor import operator
from webhooks_app.agents import a2a, mcp
from webhooks_app.exceptions import WebhooksError
from webhooks_app.worker import inline

pytestmark = pytest.mark.django_db

ACTOR = operator("system", "tests")
CALLS = {
    "emit": lambda: webhooks_app.emit("order.paid", {}, tenant="a"),
    "emit_many": lambda: webhooks_app.emit_many([{"type": "order.paid", "data": {}, "tenant": "a"}]),
    "broadcast": lambda: webhooks_app.broadcast("order.paid", {}),
    "has_subscribers": lambda: webhooks_app.has_subscribers("order.paid", tenant="a"),
    "create_portal_link": lambda: webhooks_app.create_portal_link(tenant=""),
    "revoke_portal_link": lambda: webhooks_app.revoke_portal_link("ptl_1"),
    "remove_tenant": lambda: webhooks_app.remove_tenant("a"),
    "create_endpoint": lambda: endpoints.create("", [], tenant=""),
    "aws_trust_policy": lambda: endpoints.aws_trust_policy("a"),
    "list": endpoints.list,
    "recover": lambda: endpoints.recover("whk_1", timezone.now()),
    **{
        name: lambda name=name: getattr(endpoints, name)("whk_1")
        for name in [
            "get",
            "update",
            "delete",
            "pause",
            "resume",
            "dismiss_missed",
            "rotate",
            "public_keys",
            "test",
            "replay",
        ]
    },
    "verify": lambda: inbound.verify(b"", {}, "whsec_" + "A" * 32),
    "a2a.notify": lambda: a2a.notify({"task": {"id": "1"}}, tenant="a"),
    **{
        f"{module.__name__}.{name}": lambda module=module, name=name: getattr(module, name)(ACTOR, {})
        for module, names in ((a2a, "create get list_all delete"), (mcp, "list_types subscribe unsubscribe"))
        for name in names.split()
    },
    "a2a.answer": lambda: a2a.answer(ACTOR, {}, bool),
    "mcp.answer": lambda: mcp.answer(ACTOR, {}),
    "mcp.terminate": lambda: mcp.terminate(ACTOR, "reason"),
    "prune": tasks.prune,
    "alert": tasks.alert,
    "inline": inline.run,
    "request": lambda: Client().get("/missing/"),
}


@pytest.fixture
def register(monkeypatch):
    """Import a stand-in for the SDK, and record the attempts to register the filter."""
    register = Mock(return_value=False)
    monkeypatch.setattr(scrubbing, "_register", register)
    monkeypatch.setitem(sys.modules, "sentry_sdk", ModuleType("sentry_sdk"))
    return register


@pytest.mark.parametrize("name", CALLS)
def test_call_installs_the_filter(register, name):
    with suppress(WebhooksError, inbound.VerificationError, mcp.Refusal):
        CALLS[name]()
    assert register.called


@pytest.mark.parametrize("name", [name for name, app in get_commands().items() if app == "webhooks_app"])
def test_command_installs_the_filter(register, name):
    command = load_command_class("webhooks_app", name)
    command.handle = lambda **_: None
    command.execute(skip_checks=True, no_color=True, force_color=False, stdout=io.StringIO())
    assert register.called


def test_reading_a_setting_has_no_side_effect(register):
    conf.current()
    assert not register.called
