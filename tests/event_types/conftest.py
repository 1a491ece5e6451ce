"""Each test starts without registered event types."""

import pytest

from webhooks_app import event_types


@pytest.fixture(autouse=True)
def _empty_registry(monkeypatch):
    monkeypatch.setattr(event_types, "_types", {})
