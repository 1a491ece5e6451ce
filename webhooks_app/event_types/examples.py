"""Convert the examples of event types to the JSON values that receivers get."""

import json
from typing import Any

from django.core.serializers.json import DjangoJSONEncoder
lazy from rest_framework.utils.encoders import JSONEncoder

from ..core.json.structures import to_builtins


def to_serialized_value(value: Any) -> Any:
    """Return `value` as a receiver parses it. Raise TypeError or ValueError if it has no JSON form."""
    return json.loads(json.dumps(to_builtins(value), default=_encode, allow_nan=False))


def _encode(value: object) -> Any:
    try:
        return DjangoJSONEncoder().default(value)
    except TypeError:
        # Examples may also contain the types that only DRF can write, such as sets.
        return JSONEncoder().default(value)
