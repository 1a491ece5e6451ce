"""Recover RabbitMQ messages with properties that py-amqp cannot decode.

Examples are a timestamp in milliseconds and a binary correlation ID. py-amqp raises an exception before it
delivers such a message, so the message could never be acknowledged and would block its queue.
"""

import struct
from collections.abc import Callable, Iterator
from hashlib import sha256
from typing import Any, Final

from amqp.method_framing import frame_handler
from amqp.serialization import dumps, loads

# The header that lists the names of the headers that were removed. "*" stands for all properties.
UNREADABLE_HEADER: Final = "x-webhooks-unreadable"

Frame = tuple[int, int, bytes]

_CONTENT_HEADER_FRAME: Final = 2
# The class ID, the weight and the body size precede the property flags.
_FLAGS_OFFSET: Final = 12
_CONTENT_TYPE_FLAG, _HEADERS_FLAG, _MESSAGE_ID_FLAG = 0x8000, 0x2000, 0x0080
# The flags of the two one-byte properties, the delivery mode and the priority. Each other property up to the
# message ID starts with its length.
_OCTET_PROPERTIES: Final = (0x1000, 0x0800)
# The sizes of table values by type. Strings, arrays and tables start with their length.
_VALUE_SIZES: Final = {
    code: size
    for codes, size in ((b"V", 0), (b"tbB", 1), (b"sUu", 2), (b"Iif", 4), (b"D", 5), (b"LldT", 8))
    for code in codes
}


def tolerant_frame_handler(connection: Any, callback: Any) -> Callable[[Frame], Any]:
    """Return a frame handler for `amqp.Connection` that removes undecodable properties."""
    handle = frame_handler(connection, callback)

    def on_frame(frame: Frame) -> Any:
        frame_type, channel, payload = frame
        try:
            return handle(frame)
        except Exception:
            if frame_type != _CONTENT_HEADER_FRAME:
                raise
        prefix, properties = payload[:_FLAGS_OFFSET], payload[_FLAGS_OFFSET:]
        try:
            return handle((frame_type, channel, prefix + _repair_properties(properties)))
        except Exception:
            return handle(
                (frame_type, channel, prefix + dumps("BF", [_HEADERS_FLAG, {UNREADABLE_HEADER: ["*"]}]))
            )

    return on_frame


def _repair_properties(data: bytes) -> bytes:
    """Return the encoded content type, message ID and decodable headers. No other property is needed."""
    properties = dict(_parse_properties(data))
    readable, removed = list[bytes](), list[str]()
    for name, entry in _split_table(properties.get(_HEADERS_FLAG, b"")):
        try:
            loads("F", _encode_table(entry), 0)
            readable.append(entry)
        except Exception:
            removed.append(name.decode(errors="replace"))
    # "F" is py-amqp's code for a table. The slice removes the table's four-byte length.
    readable.append(dumps("F", [{UNREADABLE_HEADER: removed}])[4:])
    flags = struct.pack(">H", _CONTENT_TYPE_FLAG | _HEADERS_FLAG | _MESSAGE_ID_FLAG)
    content_type = dumps("s", [properties.get(_CONTENT_TYPE_FLAG, b"").decode(errors="ignore")])
    try:
        message_id = properties.get(_MESSAGE_ID_FLAG, b"").decode()
    except UnicodeDecodeError:
        message_id = sha256(properties[_MESSAGE_ID_FLAG]).hexdigest()
    return b"".join((flags, content_type, _encode_table(b"".join(readable)), dumps("s", [message_id])))


def _parse_properties(data: bytes) -> Iterator[tuple[int, bytes]]:
    """Yield the flag and raw value of each property, from the content type to the message ID."""
    flags, offset, flag = int.from_bytes(data[:2]), 2, _CONTENT_TYPE_FLAG
    while flag >= _MESSAGE_ID_FLAG:
        if flags & flag and flag in _OCTET_PROPERTIES:
            offset += 1
        elif flags & flag:
            start = offset + (4 if flag == _HEADERS_FLAG else 1)
            offset = start + int.from_bytes(data[offset:start])
            yield flag, data[start:offset]
        flag >>= 1


def _split_table(table: bytes) -> Iterator[tuple[bytes, bytes]]:
    """Yield the name and the complete encoding of each entry."""
    start = 0
    while start < len(table):
        type_at = start + 1 + table[start]
        value_at = type_at + 1
        end = value_at + _VALUE_SIZES.get(table[type_at], 4 + int.from_bytes(table[value_at : value_at + 4]))
        yield table[start + 1 : type_at], table[start:end]
        start = end


def _encode_table(entries: bytes) -> bytes:
    return struct.pack(">I", len(entries)) + entries
