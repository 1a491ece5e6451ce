"""The errors of Google Pub/Sub, which are the status names of Google's APIs."""

import json
from typing import Final

from ..brokers import API_DISABLED, KEY_REJECTED, PUBLISH_DENIED, SCHEMA_MISMATCH
from .table import NOBODY, OWNER, ErrorTable, permanent, temporary

# The second message is the emulator's.
_SCHEMA: Final = "schema validation|could not parse"

ERRORS: Final = ErrorTable(
    temporary("unauthorized", OWNER, "UNAUTHENTICATED", detail=KEY_REJECTED),
    temporary(
        "unauthorized", OWNER, "PERMISSION_DENIED", pattern="API has not been used", detail=API_DISABLED
    ),
    temporary("unauthorized", OWNER, "PERMISSION_DENIED", detail=PUBLISH_DENIED),
    temporary("target_missing", OWNER, "NOT_FOUND"),
    temporary("target_missing", OWNER, "INVALID_ARGUMENT", pattern="invalid resource name"),
    permanent("payload_too_large", "INVALID_ARGUMENT", pattern="payload size|too large"),
    permanent("refused", "INVALID_ARGUMENT", pattern=_SCHEMA, detail=SCHEMA_MISMATCH),
    permanent("refused", "INVALID_ARGUMENT"),
    temporary("throttled", OWNER, "RESOURCE_EXHAUSTED"),
    # Its HTTP status is 400, but the cause is the project's billing or the topic's encryption key.
    temporary("unavailable", OWNER, "FAILED_PRECONDITION"),
    temporary("unavailable", NOBODY, "UNAVAILABLE INTERNAL DEADLINE_EXCEEDED CANCELLED ABORTED UNKNOWN"),
)
# For a response that comes from a server in front of Pub/Sub, and so has no status name.
_ERRORS_BY_STATUS: Final = {404: "target_missing", 413: "payload_too_large", 429: "throttled"}


def classify_response(status: int | None, body: bytes) -> tuple[str, str]:
    """Return the error and the detail to record for a rejected request."""
    try:
        error = json.loads(body)["error"]
        return ERRORS.classify(error["status"], error.get("message", ""))
    except KeyError, TypeError, ValueError, RecursionError:
        return _ERRORS_BY_STATUS.get(status or 0, "unavailable"), str(status)
