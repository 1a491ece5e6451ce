"""The errors of Redis and Valkey. The code is the first word of an error response."""

from typing import Final

from .table import NOBODY, OWNER, ErrorTable, permanent, temporary

# The code of the errors that only their message identifies.
GENERIC: Final = "ERR"
# The app uses this code only if the event is large enough for the server's size error to be true.
TOO_LARGE: Final = "proto-max-bulk-len"

ERRORS: Final = ErrorTable(
    permanent("payload_too_large", TOO_LARGE),
    temporary("target_missing", OWNER, GENERIC, pattern="^(SELECT is not allowed|DB index is)", detail="db"),
    # Long commands require a login.
    temporary("unauthorized", OWNER, GENERIC, pattern="^Protocol error: unauthenticated", detail="NOAUTH"),
    temporary("throttled", OWNER, GENERIC, pattern="^max number of clients", detail="connections"),
    temporary("unauthorized", OWNER, "NOAUTH NOPERM DENIED"),  # DENIED is the protected mode.
    temporary("target_missing", OWNER, "WRONGTYPE"),
    temporary("throttled", OWNER, "OOM"),
    temporary("unavailable", OWNER, f"MISCONF NOREPLICAS READONLY REDIRECT CLUSTERDOWN BUSY {GENERIC}"),
    # After NOGROUP or UNBLOCKED, the next reader creates the consumer group again.
    temporary("unavailable", NOBODY, "LOADING MOVED ASK TRYAGAIN NOGROUP UNBLOCKED"),
)
