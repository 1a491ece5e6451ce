"""Fixtures for tests that register endpoints through the API and deliver to loopback servers."""

from typing import Any

import pytest

from tests.support.api.fixtures import api, mine, tenants
from tests.support.interruptions import ignore_interruptions

__all__ = ["api", "ignore_interruptions", "mine", "tenants"]


@pytest.fixture(autouse=True)
def _loopback(settings: Any) -> None:
    settings.WEBHOOKS = {**settings.WEBHOOKS, "DEV_RECEIVERS": True}
