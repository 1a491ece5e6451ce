"""Fixtures for tests that register endpoints through the API and deliver to loopback servers."""

from collections.abc import Iterator
from typing import Any

import pytest

from tests.support.api.fixtures import api, mine, tenants
from tests.support.interruptions import ignore_interruptions
from webhooks_app.destinations import https

__all__ = ["api", "ignore_interruptions", "mine", "tenants"]


@pytest.fixture(autouse=True)
def _loopback(settings: Any) -> Iterator[None]:
    settings.WEBHOOKS = {**settings.WEBHOOKS, "DEV_RECEIVERS": True}
    https.reset()
    yield
    https.reset()
