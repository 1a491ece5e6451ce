"""The personal fields that are stored with an event.

An event outlives the code that emitted it, so the worker's event types may no longer mark these fields.
"""

import json
from collections.abc import Sequence
from typing import Final

# The stored event attribute that lists the type's personal fields at the time of `emit()`. Because of the
# underscore, it is never sent as a CloudEvents attribute.
PERSONAL_FIELDS: Final = "personal_fields"


def add_personal_fields(attributes: str | None, paths: Sequence[str]) -> str:
    """Add the personal fields to the JSON object with an event's attributes."""
    return json.dumps({**json.loads(attributes or "{}"), PERSONAL_FIELDS: paths})


def read_personal_fields(attributes: str | None) -> Sequence[str]:
    """Return the personal fields in an event's attributes. Attributes without them are not parsed."""
    if attributes is None or PERSONAL_FIELDS not in attributes:
        return ()
    paths: Sequence[str] = json.loads(attributes).get(PERSONAL_FIELDS, ())
    return paths


def remove_personal_fields(attributes: str | None) -> str | None:
    """Return an event's attributes without the list of its personal fields."""
    if attributes is None or PERSONAL_FIELDS not in attributes:
        return attributes
    others = {name: value for name, value in json.loads(attributes).items() if name != PERSONAL_FIELDS}
    return json.dumps(others) if others else None
