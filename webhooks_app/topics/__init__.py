"""Read events from broker topics. Subclass `Source` to support another broker.

Each broker has a module that reads its records. `reading` runs a subscription, and `store` writes its events
to the outbox.
"""

from typing import TYPE_CHECKING

from ..core.lazy_exports import build_getattr
from ..core.validation import InvalidValue

if TYPE_CHECKING:
    from .base import Beginning, Reader, Record, Source, TopicError

__all__ = ["Beginning", "InvalidValue", "Reader", "Record", "Source", "TopicError"]

# Type checkers would accept any name in a module that has `__getattr__`.
if not TYPE_CHECKING:
    __getattr__ = build_getattr(
        __name__,
        {
            "Beginning": ".base",
            "Reader": ".base",
            "Record": ".base",
            "Source": ".base",
            "TopicError": ".base",
        },
    )
