"""The fixture that prepares a week."""

import pytest

from tests.week.installation import Installation


@pytest.fixture
def installation(settings, monkeypatch, transactional_db):
    """An installation with its endpoints."""
    with Installation(settings, monkeypatch) as running:
        yield running
