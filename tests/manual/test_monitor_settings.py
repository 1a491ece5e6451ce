"""The settings that the page on monitoring shows are valid, whatever the environment has."""

import os
from dataclasses import replace

import pytest

from tests.support.manual import find_example
from webhooks_app import conf


@pytest.mark.parametrize("value", [None, "", "https://monitor.example.com/ping/1"])
def test_monitoring_variables_can_be_unset_or_empty(settings, monkeypatch, value):
    for name in ("CHAT_WEBHOOK_URL", "WEBHOOKS_HEARTBEAT_URL"):
        monkeypatch.delenv(name, raising=False)
        if value is not None:
            monkeypatch.setenv(name, value)
    example = find_example("howto/monitor.md", "HEARTBEAT_SECRET_URL")
    namespace = {"os": os, "WEBHOOKS": settings.WEBHOOKS}
    replace(example, source=example.source.replace("...,", "**WEBHOOKS,")).run(namespace)
    settings.WEBHOOKS = namespace["WEBHOOKS"]
    current = conf.current()
    assert list(current.ALERT_EMAILS) == ["ops@example.com"]
    assert bool(current.ALERT_SECRET_URL) == bool(current.HEARTBEAT_SECRET_URL) == bool(value)
