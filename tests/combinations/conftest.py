"""The fixture that prepares a simulation."""

import pytest

from tests.combinations.installation import Installation


@pytest.fixture
def installation(settings, monkeypatch, transactional_db):
    """An installation without endpoints."""
    with Installation(settings, monkeypatch) as running:
        yield running
