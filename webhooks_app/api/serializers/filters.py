"""List filters that reject a value which can never match, instead of returning an empty list."""

import re
from typing import Any, ClassVar

from rest_framework.exceptions import ValidationError

from ...core.matching.subscriptions import EVENT_TYPE
from .fields import Text


class _ExactFilter(Text):
    """A filter for one value that must match `syntax`. `expected` describes the value in the error."""

    syntax: ClassVar[re.Pattern[str]]
    expected: ClassVar[str]

    def to_internal_value(self, data: Any) -> Any:
        """Return the value, or raise ValidationError if it has the wrong syntax."""
        value = super().to_internal_value(data)
        if not self.syntax.fullmatch(value):
            raise ValidationError(f"Must be one {self.expected}. Wildcards and lists are not supported.")
        return value


class EventTypeFilter(_ExactFilter):
    """One event type."""

    syntax = EVENT_TYPE
    expected = "event type, such as order.paid"


class WebhookIdFilter(_ExactFilter):
    """The ID of one endpoint."""

    syntax = re.compile(r"whk_[0-9A-Za-z]+")
    expected = "webhook id, which starts with whk_"


class ActionFilter(_ExactFilter):
    """One action of the audit log."""

    syntax = re.compile(r"[a-z0-9_]+(?:\.[a-z0-9_]+)+")
    expected = "action, such as webhook.updated"
