"""Pytest fixtures. Import the ones that you use in your conftest.py."""

from collections.abc import Iterator
from typing import TYPE_CHECKING

import pytest

if TYPE_CHECKING:
    from . import CapturedEvents

__all__ = ["webhook_events"]


@pytest.fixture
def webhook_events(db: None) -> Iterator[CapturedEvents]:
    """Capture the events that the test emits, instead of sending them."""
    # pytest reads this file before Django is set up.
    from . import captured_events

    with captured_events() as captured:
        yield captured
