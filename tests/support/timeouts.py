"""The timeout for expected results. It is generous for busy machines, and only a failing test reaches it."""

from typing import Final

TIMEOUT_SECONDS: Final = 120.0
