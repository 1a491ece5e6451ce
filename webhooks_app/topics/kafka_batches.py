"""The records of one of Kafka's batches, which anybody who may write to the topic has made.

One that cannot be read stops no other, and a small batch cannot fill the memory.
"""

import gzip
from dataclasses import dataclass
from io import BytesIO
from typing import Any, Final

from kafka.errors import CorruptRecordError, UnsupportedCodecError
from kafka.record.util import decode_varint

from .base import TopicError

# Bytes that a batch may have when it is decompressed.
MOST_BYTES: Final = 64_000_000
_GZIP, _LZ4, _ZSTD = 1, 3, 4


@dataclass(frozen=True, slots=True)
class Unreadable:
    """Stands for a record, or for all of a batch up to its last offset."""

    offset: int
    fault: str


def records_of(batch: Any) -> list[Any]:
    """Return the records, or what stands for them. Raises TopicError (`unsupported_format`)."""
    try:
        if not _decompress(batch):
            return [Unreadable(batch.last_offset, "is in a batch that is too large when decompressed")]
    except (UnsupportedCodecError, ImportError):
        raise TopicError("unsupported_format") from None
    except MemoryError:
        raise
    except Exception:  # Each codec has its own exceptions.
        return [Unreadable(batch.last_offset, "is in a batch that cannot be decompressed")]
    found = list[Any]()
    while len(found) < batch.records_count:
        try:
            found.append(next(batch))
        except CorruptRecordError:
            found.append(_skip(batch))
    return found


def _decompress(batch: Any) -> bool:
    """Decompress a batch, unless it is too large."""
    if batch.compression_type in (_GZIP, _LZ4, _ZSTD):
        with _opened(batch.compression_type, BytesIO(batch._buffer[batch._pos :])) as file:
            data = file.read(MOST_BYTES + 1)
        if len(data) > MOST_BYTES:
            return False
        batch._buffer, batch._pos, batch._decompressed = bytearray(data), 0, True
    iter(batch)  # decompresses Snappy, which makes nothing more than 22 times as small
    return True


def _opened(codec: int, data: BytesIO) -> Any:
    if codec == _GZIP:
        return gzip.GzipFile(fileobj=data)
    if codec == _LZ4:
        from lz4.frame import LZ4FrameFile

        return LZ4FrameFile(data)
    from zstandard import ZstdDecompressor

    return ZstdDecompressor().stream_reader(data, read_across_frames=True)


def _skip(batch: Any) -> Unreadable:
    """Go on behind a record that the library cannot read, such as one with a header whose name is no text."""
    length, start = decode_varint(batch._buffer, batch._pos)
    _, place = decode_varint(batch._buffer, start)  # attributes
    _, place = decode_varint(batch._buffer, place)  # time
    number, _ = decode_varint(batch._buffer, place)
    batch._pos = start + max(0, length)
    batch._next_record_index += 1
    return Unreadable(batch.base_offset + number, "is malformed")
