"""The errors of OAuth 2.0 token servers. A token does not depend on an event, so no error is permanent."""

import re
from typing import Final

from .table import NOBODY, OWNER, ErrorTable, temporary

ERRORS: Final = ErrorTable(
    # RFC 6749, section 5.2.
    temporary("token_unavailable", OWNER, "invalid_client unauthorized_client invalid_scope"),
    temporary("token_unavailable", OWNER, "invalid_request invalid_grant unsupported_grant_type"),
    # These codes are defined for authorization requests, and token servers also use them.
    temporary("token_unavailable", OWNER, "access_denied"),
    temporary("token_unavailable", NOBODY, "server_error temporarily_unavailable"),
)
# Some servers put a sentence in the `error` field, which could repeat a credential.
_CODE: Final = re.compile(r"[A-Za-z][A-Za-z0-9_.-]{2,39}")


def get_error_detail(code: object, client_secret: str) -> str:
    """Return the detail for the `error` field of a token response, or "" if the field is not a safe code."""
    if not isinstance(code, str):
        return ""
    if row := ERRORS.find(code):
        return row.detail
    is_safe = _CODE.fullmatch(code) and code not in client_secret and client_secret not in code
    return code if is_safe else ""
