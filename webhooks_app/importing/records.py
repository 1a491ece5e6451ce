"""The form in which every source describes an endpoint."""

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any


class SourceError(Exception):
    """The source cannot be read any further. The message contains no secrets."""


@dataclass(repr=False)
class Record:
    """An endpoint in another system.

    Attributes:
        location: Where to find it in the source, such as "line 7".
        fields: Arguments for `register_endpoint()`.
        errors: Reasons why it cannot be imported.
        missing: Features that its receiver needs but that cannot be copied. It is then imported as disabled.
        warnings: Differences that do not prevent delivery.
        load_details: Adds the values that are slow to read. A repeated import usually does not need them.
    """

    location: str
    fields: dict[str, Any] = field(default_factory=dict)
    errors: list[str] = field(default_factory=list)
    missing: list[str] = field(default_factory=list)
    warnings: list[str] = field(default_factory=list)
    load_details: Callable[["Record"], None] | None = None
