"""The attributes and data of an event that is relayed from a message broker's topic to endpoints.

Event data is always stored as JSON. Data that is not JSON is stored as a string, and the attribute
`data_encoding` records how to restore its bytes. That name cannot collide with a relayed attribute, because
CloudEvents attribute names have no underscores.
"""

import re
from base64 import b64decode, b64encode
from collections.abc import Collection, Mapping
from contextlib import suppress
from typing import Any, Final, NamedTuple

from ..json.strict_json import PayloadError, encode, loads

DATA_ENCODING: Final = "data_encoding"
# This attribute marks a CloudEvent that has no data. Its stored data is only a placeholder.
NO_DATA: Final = "no_data"
TEXT: Final = "text"
BASE64: Final = "base64"
OCTET_STREAM: Final = "application/octet-stream"
# CloudEvents requires intermediaries to forward events of up to this size.
MAX_ATTRIBUTES_LENGTH: Final = 65_536
Attributes = dict[str, str | int]

# The app sets these attributes itself, or uses them only to route the event.
_NOT_RELAYED: Final = frozenset(
    {"specversion", "type", "time", "data", "datacontenttype", "environment", "seq", "seqid", "replayof"}
    | {"tenantid", "identityid", "ownerkind", "ownerid", "webhookid", "webhookerror", "webhookattempts"}
    | {"typeversion"}
)
ATTRIBUTE_NAME: Final = re.compile(r"[A-Za-z0-9]{1,64}")
# CloudEvents strings contain no control characters, surrogates or noncharacters.
_FORBIDDEN_CHARACTER: Final = re.compile("[\x00-\x1f\x7f-\x9f\ud800-\udfff\ufdd0-\ufdef\ufffe\uffff]")
# AMQP limits a content type to 255 bytes.
_CONTENT_TYPE: Final = re.compile(r"(?=.{3,255}\Z)[\w!#$&^.+-]+/[\w!#$&^.+-]+(?: *;[ -~]*)?", re.ASCII)
# Many clients use one of these content types for every message, even if the body is JSON.
_GENERIC_TYPES: Final = ("text/plain", OCTET_STREAM)
_TEXT_TYPE: Final = re.compile(r"text/.*|.*[/+](?:xml|yaml|x-ndjson|x-www-form-urlencoded)")


class Data(NamedTuple):
    """Event data as a JSON value, with the attributes that describe its original form."""

    value: Any
    attributes: Attributes


def get_media_type(content_type: str) -> str:
    """Return a content type in lowercase and without parameters."""
    return content_type.partition(";")[0].strip().lower()


def is_json(content_type: str) -> bool:
    """Return whether a content type describes JSON, which is also the default."""
    return not content_type or get_media_type(content_type).endswith(("/json", "+json"))


def clean_content_type(value: object) -> str:
    """Return a content type that is safe to send as a header, or an empty string for the default."""
    if value is None or value == "application/json":
        return ""
    text = value.strip() if isinstance(value, str) else ""
    # The CloudEvents content types are dropped, because a receiver would mistake the data for a whole
    # CloudEvent.
    is_event = get_media_type(text).startswith("application/cloudevents")
    return text if _CONTENT_TYPE.fullmatch(text) and not is_event else ""


def convert_bytes(body: bytes, content_type: str) -> Data:
    """Convert a record's body to event data.

    Raises PayloadError if the content type is JSON but the body is not valid JSON.
    """
    if is_json(content_type):
        return convert_value(loads(body), content_type)
    with suppress(PayloadError):
        if isinstance(value := loads(body), dict | list) or get_media_type(content_type) in _GENERIC_TYPES:
            return Data(value, {})
    if _TEXT_TYPE.fullmatch(get_media_type(content_type)) and b"\0" not in body:
        with suppress(UnicodeDecodeError):
            return convert_value(body.decode(), content_type)
    return Data(b64encode(body).decode(), {"datacontenttype": content_type, DATA_ENCODING: BASE64})


def describe_missing_data(content_type: object, *, has_schema: bool) -> Data:
    """Return the placeholder for a CloudEvent without data, which formats with a `data` field send.

    The placeholder is null, unless the event type has a schema, which promises receivers an object.
    """
    declared = "application/json" if content_type == "application/json" else clean_content_type(content_type)
    attributes: Attributes = {"datacontenttype": declared} if declared else {}
    return Data({} if has_schema else None, {**attributes, NO_DATA: 1})


def convert_value(value: Any, content_type: str) -> Data:
    """Convert the `data` field of a structured CloudEvent."""
    if is_json(content_type):
        is_default = get_media_type(content_type) in ("", "application/json")
        return Data(value, {} if is_default else {"datacontenttype": content_type})
    is_text = isinstance(value, str)
    return Data(value, {"datacontenttype": content_type, DATA_ENCODING: TEXT} if is_text else {})


def restore_bytes(text: str, encoding: object) -> bytes:
    """Return the original bytes of data that is not JSON.

    A payload rule may have truncated the text, so an incomplete base64 group at its end is ignored.
    """
    return b64decode(text[: len(text) // 4 * 4]) if encoding == BASE64 else text.encode()


def select_attributes(event: Mapping[str, Any], internal: Collection[str | None]) -> Attributes:
    """Return the attributes to pass on to receivers, in a form that is valid in a CloudEvent.

    `internal` names additional attributes to omit, such as the attribute that holds the tenant ID.
    """
    selected: Attributes = {}
    for name, value in event.items():
        if (lowercase_name := name.lower()) in _NOT_RELAYED:
            continue
        # If names differ only in case, the attribute whose name is already lowercase takes precedence.
        is_shadowed = lowercase_name != name and lowercase_name in event
        if name in internal or is_shadowed or not ATTRIBUTE_NAME.fullmatch(name):
            continue
        if (
            isinstance(value, int)
            and -(2**31) <= value < 2**31
            and lowercase_name not in ("subject", "dataschema")
        ):
            selected[lowercase_name] = value
        elif value != "":
            text = value if isinstance(value, str) else encode(value).decode()
            selected[lowercase_name] = text if text.isprintable() else _FORBIDDEN_CHARACTER.sub(" ", text)
    return _drop_longest(selected)


def _drop_longest(attributes: Attributes) -> Attributes:
    """Remove the longest attributes until the total length is within `MAX_ATTRIBUTES_LENGTH`."""
    lengths = {name: len(name) + len(str(value)) for name, value in attributes.items()}
    excess = sum(lengths.values()) - MAX_ATTRIBUTES_LENGTH
    if excess <= 0:
        return attributes
    for name in sorted(lengths, key=lengths.__getitem__, reverse=True):
        if excess <= 0:
            break
        excess -= lengths[name]
        del attributes[name]
    return attributes
