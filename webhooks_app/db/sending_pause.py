"""Read whether an operator has paused all sending. `actions.sending_pause` starts and ends the pause."""

from datetime import datetime
from typing import Final

from ..exceptions import Conflict
from .marks import read_marks

# This mark exists only during a pause, and is its start. A lease reads it together with its endpoints.
PAUSE_MARK: Final = "sending_paused"


def find_pause_start() -> datetime | None:
    """Return since when all sending is paused, or None if it is not."""
    return read_marks(PAUSE_MARK).get(PAUSE_MARK)


def check_sending_not_paused() -> None:
    """Raise Conflict (`sending_paused`) during a pause. Call this before a request that no worker sends."""
    if find_pause_start():
        raise Conflict(
            "the operator has paused all sending", code="sending_paused", fix="Try again when it has resumed."
        )
