"""Advice for the errors of topic subscriptions, which read records from a broker and turn them into events.

Each text says what must be fixed, and by whom.
"""

from collections.abc import Collection
from typing import Final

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
        "Reinstall your project's kafka extra. If the error remains, ask the broker's administrator to use "
        "the record format of Kafka 0.11 or later."
    ),
    "database": "Check your project's database.",
    "internal_error": "See the traceback in your project's webhooks_app.topics log.",
    "outbox_full": "Wait until your workers have processed the outbox, or add workers.",
    "stalled": (
        "The broker has reported unread records for 15 minutes without delivering any. Ask its administrator "
        "to check the subscription's consumer, and look for another program that reads from it."
    ),
}

# The endings of the reasons for rejected records that have their own advice. Stored records contain them.
NO_EVENT_TYPE: Final = "is missing: the record is not a CloudEvent, and the subscription has no event_type"
NO_TENANT: Final = "is missing; it is required to identify the tenant"
DELETED_UNREAD: Final = "were deleted before they were read"
REJECTION_CAUSES: Final = {
    NO_EVENT_TYPE: "Set the subscription's event_type, because some records are not CloudEvents.",
    NO_TENANT: "Check the subscription's tenant_attribute, because some records lack that attribute.",
    DELETED_UNREAD: "Make the broker keep records for longer, because it deleted some that were unread.",
}


def get_rejection_fix(reasons: Collection[str]) -> str:
    """Return the advice for records that were rejected for these reasons. It never quotes a reason."""
    fixes = [
        fix for ending, fix in REJECTION_CAUSES.items() if any(reason.endswith(ending) for reason in reasons)
    ]
    if fixes:
        return " ".join([*fixes, "Then publish the records again."])
    return "Correct the producer or the subscription, then publish the records again."


def get_topic_fix(error: str) -> str:
    """Return the advice for a subscription's error, which is a code with an optional detail."""
    if error.endswith((RESOLVER_UNAVAILABLE, SECRET_NOT_FOUND, SECRET_INVALID)):
        return "Check the password's secret reference, the secret store and SECRET_RESOLVER."
    return _FIXES.get(error.partition(" ")[0], _DEFAULT_FIX) if error else ""
