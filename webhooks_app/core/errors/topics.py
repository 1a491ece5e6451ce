"""Advice for the errors of topic subscriptions, which read records from a broker and turn them into events.

Each text says what must be fixed, and by whom.
"""

from collections.abc import Collection
from enum import StrEnum
from typing import Final

from ..extras import CODEC_PACKAGES, get_codec_fix
from .credentials import RESOLVER_UNAVAILABLE, SECRET_INVALID, SECRET_NOT_FOUND

_DEFAULT_FIX: Final = "Check that the broker is running and that the URL and credentials are correct."
_FIXES: Final = {
    "unauthorized": (
        "Update the subscription's credentials, or ask the broker's administrator to let its user read the "
        "topic."
    ),
    "target_missing": (
        "Ask the broker's administrator to create the topic. If the URL is wrong, create a new subscription."
    ),
    "in_use": "Ask the broker's administrator to stop the queue's other consumer or restore its node.",
    "unavailable": "Ask the broker's administrator to check its nodes and logs.",
    "throttled": "Ask the broker's administrator to raise its limits for connections, consumers or traffic.",
    "unsupported_start": (
        "A work queue stream delivers all of its messages. Create a new subscription with from=earliest."
    ),
    "tls": "Check the subscription's URL scheme and certificates against the broker's TLS configuration.",
    "ssrf_blocked": "Allow every node of the broker in your project's ALLOW_HOSTS or ALLOW_NETWORKS setting.",
    "invalid_url": "Check that your project's TOPIC_SOURCES and EXTRA_PORTS settings allow every node.",
    "secret_unavailable": "Restore your project's master key or secret store, or update the password.",
    "unsupported_format": (
        "Ask the broker's administrator to use the record format of Kafka 0.11 or later, and one of its "
        "standard codecs."
    ),
    "database": "Check your project's database.",
    "internal_error": "See the traceback in your project's webhooks_app.topics log.",
    "outbox_full": "Wait until your workers have processed the outbox, or add workers.",
    "stalled": (
        "The broker has reported unread records for 15 minutes without delivering any. Ask its administrator "
        "to check the subscription's consumer, and look for another program that reads from it."
    ),
}


class RejectionCode(StrEnum):
    """Why a record was rejected. The values are stored."""

    NO_EVENT_TYPE = "no_event_type"
    NO_TENANT = "no_tenant"
    DELETED_UNREAD = "deleted_unread"
    # The row stands for rejected records that did not fit into the storage quota.
    OVER_QUOTA = "over_quota"
    # The broker's message could not be decoded, whatever the subscription's fields are.
    UNREADABLE = "unreadable"
    INVALID = "invalid"


_DEFAULT_REJECTION_FIX: Final = "Correct the producer or the subscription."
_REJECTION_FIXES: Final = {
    RejectionCode.NO_EVENT_TYPE: (
        "Set the subscription's event_type, because some records are not CloudEvents."
    ),
    RejectionCode.NO_TENANT: (
        "Check the subscription's tenant_attribute, because some records lack that attribute."
    ),
    RejectionCode.DELETED_UNREAD: (
        "Make the broker keep records for longer, because it deleted some that were unread."
    ),
    RejectionCode.OVER_QUOTA: (
        "Pause the subscription until it is corrected, because its rejected records exceed "
        "TENANT_STORAGE_BYTES."
    ),
}


def get_rejection_fix(rejections: Collection[tuple[str | None, bool]]) -> str:
    """Return the advice for rejected records, given each one's code and whether it is kept whole."""
    codes = {code for code, _ in rejections}
    fixes = [fix for code, fix in _REJECTION_FIXES.items() if code in codes] or [_DEFAULT_REJECTION_FIX]
    can_retry = {is_whole and code != RejectionCode.UNREADABLE for code, is_whole in rejections}
    if True not in can_retry:
        return " ".join([*fixes, "Then publish the records again."])
    fixes.append("The stored records are tried again when you change or resume the subscription.")
    if False in can_retry:
        fixes.append("Publish the records that remain rejected again.")
    return " ".join(fixes)


def get_topic_fix(error: str) -> str:
    """Return the advice for a subscription's error, which is a code with an optional detail."""
    if error.endswith((RESOLVER_UNAVAILABLE, SECRET_NOT_FOUND, SECRET_INVALID)):
        return "Check the password's secret reference, the secret store and SECRET_RESOLVER."
    code, _, detail = error.partition(" ")
    if code == "unsupported_format" and detail in CODEC_PACKAGES:
        return get_codec_fix(detail)
    return _FIXES.get(code, _DEFAULT_FIX) if error else ""
