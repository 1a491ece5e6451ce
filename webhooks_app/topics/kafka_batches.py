"""Decode Kafka record batches, which are untrusted input.

A malformed record does not block other records, and decompression is limited to protect memory.
"""

import gzip
from dataclasses import dataclass
from io import BytesIO
from typing import Any, Final

from kafka.errors import CorruptRecordError, UnsupportedCodecError
from kafka.record.util import decode_varint

from .base import TopicError

MAX_DECOMPRESSED_BYTES: Final = 64_000_000
_GZIP, _LZ4, _ZSTD = 1, 3, 4


@dataclass(frozen=True, slots=True)
class Unreadable:
    """A placeholder for an unreadable record, or for a whole batch that ends at `offset`."""

    offset: int
    fault: str


def decode_records(batch: Any) -> list[Any]:
    """Return a batch's records and `Unreadable` placeholders. Raises TopicError (`unsupported_format`)."""
    try:
        if not _decompress(batch):
            return [Unreadable(batch.last_offset, "is in a batch that is too large when decompressed")]
    except (UnsupportedCodecError, ImportError):
        raise TopicError("unsupported_format") from None
    except MemoryError:
        raise
    except Exception:  # Each codec has its own exceptions.
        return [Unreadable(batch.last_offset, "is in a batch that cannot be decompressed")]
    records = list[Any]()
    while len(records) < batch.records_count:
        try:
            records.append(next(batch))
        except CorruptRecordError:
            records.append(_skip_record(batch))
    return records


def _decompress(batch: Any) -> bool:
    """Decompress a batch in place. Return False if the result would be too large."""
    if batch.compression_type in (_GZIP, _LZ4, _ZSTD):
        with _open_decompressor(batch.compression_type, BytesIO(batch._buffer[batch._pos :])) as file:
            data = file.read(MAX_DECOMPRESSED_BYTES + 1)
        if len(data) > MAX_DECOMPRESSED_BYTES:
            return False
        batch._buffer, batch._pos, batch._decompressed = bytearray(data), 0, True
    iter(batch)  # This decompresses Snappy, whose compression ratio is at most 22.
    return True


def _open_decompressor(codec: int, data: BytesIO) -> Any:
    if codec == _GZIP:
        return gzip.GzipFile(fileobj=data)
    if codec == _LZ4:
        from lz4.frame import LZ4FrameFile

        return LZ4FrameFile(data)
    from zstandard import ZstdDecompressor

    return ZstdDecompressor().stream_reader(data, read_across_frames=True)


def _skip_record(batch: Any) -> Unreadable:
    """Skip a record that kafka-python cannot decode, such as one with a header name that is not UTF-8."""
    length, start = decode_varint(batch._buffer, batch._pos)
    _, position = decode_varint(batch._buffer, start)  # The attributes.
    _, position = decode_varint(batch._buffer, position)  # The timestamp delta.
    offset_delta, _ = decode_varint(batch._buffer, position)
    batch._pos = start + max(0, length)
    batch._next_record_index += 1
    return Unreadable(batch.base_offset + offset_delta, "is malformed")
