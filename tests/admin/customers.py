"""A customer whose pages the tests open."""

from collections.abc import Callable
from typing import Any

import pytest
from django.test import Client


@pytest.fixture
def customer(visitor: Callable[[str], Client], settings: Any) -> Client:
    resolver = "tests.support.pages.portal_fixtures.actor_of"
    settings.WEBHOOKS = {**settings.WEBHOOKS, "ACTOR_RESOLVER": resolver, "UNPROVEN_RATE_LIMIT": None}
    return visitor("jo@acme")
