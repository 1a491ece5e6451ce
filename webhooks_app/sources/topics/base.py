"""An alias for `webhooks_app.topics.base`, kept for existing imports."""

from ...topics.base import (
    EARLIEST,
    FIRST_READ,
    IN_USE,
    LATEST,
    MOST_RECORDS,
    MOST_TRIES,
    USUAL_READ,
    WAIT,
    Beginning,
    Reader,
    Record,
    Source,
    TopicError,
    next_most,
)

__all__ = [
    "EARLIEST",
    "FIRST_READ",
    "IN_USE",
    "LATEST",
    "MOST_RECORDS",
    "MOST_TRIES",
    "USUAL_READ",
    "WAIT",
    "Beginning",
    "Reader",
    "Record",
    "Source",
    "TopicError",
    "next_most",
]
