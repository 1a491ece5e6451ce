"""A fixture for tests that assert how a request failed. Import it into a `conftest.py`."""

from math import inf

import pytest

from webhooks_app.net import interruptions


@pytest.fixture(autouse=True)
def ignore_interruptions(monkeypatch: pytest.MonkeyPatch) -> None:
    """Keep a pause of a busy machine from turning the expected error into `worker_stalled`."""
    monkeypatch.setattr(interruptions, "MIN_INTERRUPTION_SECONDS", inf)
