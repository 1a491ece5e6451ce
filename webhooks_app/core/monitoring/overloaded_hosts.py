"""Tell a host that fails for many of its tenants from a large host with a few broken endpoints."""

from datetime import timedelta
from typing import Final

# An endpoint's state stores only the error's code, and that of a connection that timed out is "connect".
OVERLOAD_ERRORS: Final = ("timeout", "connect")
FAILURE_PERIOD: Final = timedelta(hours=1)
# The affected tenants are compared with those that were sent a request in this period. It is longer, because
# broken endpoints are still retried while the healthy ones have no events.
ACTIVITY_PERIOD: Final = timedelta(days=1)
MIN_AFFECTED_TENANTS: Final = 10
MIN_AFFECTED_SHARE: Final = 0.2


def is_overloaded(affected_tenants: int, active_tenants: int) -> bool:
    """Return whether so many of a host's tenants are affected that the cause is probably shared."""
    return affected_tenants >= max(MIN_AFFECTED_TENANTS, MIN_AFFECTED_SHARE * active_tenants)
