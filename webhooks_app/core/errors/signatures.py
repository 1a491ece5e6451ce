"""Advice for a signed request that the receiver rejected, possibly because of its signature.

Receivers use the same statuses for other problems, and the text of a response is never interpreted. The
cause therefore keeps its code and its message, which the API returns. No fix may suggest that the receiver
should stop verifying requests.
"""

from collections.abc import Iterable, Mapping
from dataclasses import replace
from datetime import datetime
from typing import Final

from ..text.texts import Text, describe_time, join_texts, translatable
from .causes import Cause, FixedBy, show_only_status

# In a signature test, these status codes show that the receiver rejected the invalid signature. Others,
# such as 404 or 429, are also returned by a server that verifies nothing.
REJECTION_STATUSES: Final = frozenset({400, 401, 403})
_UNAUTHORIZED: Final = "status_401"
# What else to check, for each cause that a rejected signature can have.
_OTHER_CHECKS: Final[Mapping[str, Text]] = {
    "status_400": translatable(
        "If the signature is valid, check the server logs, and update the handler to accept the payload."
    ),
    _UNAUTHORIZED: translatable(
        "If the server also requires credentials, add them to the endpoint or correct them."
    ),
    "status_403": translatable(
        "Also check whether CSRF protection or a firewall blocks our requests before they are verified."
    ),
    # Every 401 response to a request with an OAuth token has this cause.
    "token_refused": translatable("Also check the endpoint's scope and audience, and the server logs."),
}
_SECRET_CHECK: Final = translatable(
    "Check that the server verifies the signature with this endpoint's current signing secret and the raw "
    "body, before parsing it."
)
_PUBLIC_KEY_CHECK: Final = translatable(
    "Check that the server verifies the signature with this endpoint's current public key and the raw body, "
    "before parsing it."
)
_SECRET_ENDED: Final = translatable(
    "We stopped signing with an old secret on {time}, after the last successful request."
)
_KEY_ENDED: Final = translatable(
    "We stopped signing with an old key on {time}, after the last successful request."
)


def may_concern_signature(cause: Cause) -> bool:
    """Return whether a receiver's rejection of a signature can have this cause."""
    return cause.code in _OTHER_CHECKS


def reword_unauthorized(cause: Cause) -> Cause:
    """Keep a headline from blaming authentication, because most handlers reject a signature with 401 too."""
    return show_only_status(cause) if cause.code == _UNAUTHORIZED else cause


def add_signature_advice(cause: Cause, *, has_secret: bool, key_ended_at: datetime | None = None) -> Cause:
    """Return the cause with the fix for a signed request. `may_concern_signature()` must be true for it.

    Args:
        has_secret: Whether the endpoint has a shared secret. Otherwise, it has only public keys.
        key_ended_at: The result of `find_key_end()`, in the time zone in which to show it.
    """
    sentences = [_SECRET_CHECK if has_secret else _PUBLIC_KEY_CHECK]
    if key_ended_at is not None:
        ending = _SECRET_ENDED if has_secret else _KEY_ENDED
        sentences.insert(0, ending.with_params(time=describe_time(key_ended_at)))
    if cause.code == _UNAUTHORIZED:
        cause = replace(reword_unauthorized(cause), short_fix=join_texts(sentences))
    fix = join_texts([*sentences, _OTHER_CHECKS[cause.code]])
    return replace(cause, fix=fix, concerns_signature=True)


def accepts_valid_signatures(statuses: Iterable[int]) -> bool:
    """Return whether a receiver has accepted a validly signed request, and has not rejected one since.

    `statuses` are its responses to such requests, newest first.
    """
    for status in statuses:
        if status in REJECTION_STATUSES:
            return False
        if 200 <= status < 300:
            return True
    return False


def excuse_forged_test(cause: Cause) -> Cause:
    """Return the cause for a test with an invalid signature, which the receiver is expected to reject."""
    if not may_concern_signature(cause):
        return cause
    return replace(
        reword_unauthorized(cause), fix=translatable("No action is required."), fixed_by=FixedBy.NOBODY
    )


def find_key_end(ends: Iterable[datetime], succeeded_at: datetime, failed_at: datetime) -> datetime | None:
    """Return when a key that signed the last successful request ended, if that was before a failure.

    `ends` has the end of each rotation's overlap. A later rotation can shorten an earlier one's overlap, so
    only the first end after the success is certain to be a key's.
    """
    return min((end for end in ends if succeeded_at < end <= failed_at), default=None)
