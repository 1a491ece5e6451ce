"""The destination for S3 and compatible storage. Each batch is written as one JSON Lines object.

The URL is `s3://s3.eu-west-1.amazonaws.com/bucket/prefix`. An object's key and content depend only on the
endpoint and the events, so resending a batch overwrites the same object.

If a delivery leaves the batch before a retry, the key changes, and an event can appear in two objects.
Reusing the key would be worse, because the smaller batch would overwrite the object and lose events.
"""

import re
from base64 import b64encode
from collections.abc import Mapping, Sequence
from hashlib import md5, sha256
from typing import Any, Final

from ..core.errors.services.aws import S3_ERRORS
from ..core.states import AttemptResult
from ..core.text.texts import translatable
from ..core.validation import InvalidValue
from .aws import AWS, serialize_record
from .broker import Place, Record, stored

MAX_BUFFER_SECONDS: Final = 3_600
# Finds the hour of an event. The first match is the event's own UTC timestamp, because that field comes
# before the data in both the default format and CloudEvents.
_HOUR: Final = re.compile(rb'"(?:time|occurred_at)":"(\d{4})-(\d\d)-(\d\d)T(\d\d)')
# Raw line breaks occur only between JSON tokens, so they can safely be replaced with spaces.
_NEWLINES_TO_SPACES: Final = bytes.maketrans(b"\r\n", b"  ")


class S3(AWS):
    """Write objects to a bucket."""

    kind = service = "s3"
    errors = S3_ERRORS
    ports = {"s3": 443, "s3+http": 80}
    plain = ("s3+http",)
    sends_headers = False
    most_events = 1_000
    most_bytes = 16_777_216
    every = 60
    options = ("every", "region")
    # `$` is rejected because this destination does not expand placeholders such as `$type`.
    path = re.compile(r"[a-z0-9][a-z0-9._-]{1,61}[a-z0-9](?:/[!-#%-~]{0,500})?")
    example = "bucket/prefix"

    def check(self, path: str, options: Mapping[str, str]) -> None:
        """Validate the bucket and the buffer time. Raises InvalidValue."""
        super().check(path, options)
        seconds = options.get("every", "60")
        if not (
            seconds.isascii()
            and seconds.isdigit()
            and len(seconds) < 5
            and int(seconds) <= MAX_BUFFER_SECONDS
        ):
            raise InvalidValue(
                "url",
                translatable("must set `every` to between 0 and {limit} seconds", limit=MAX_BUFFER_SECONDS),
            )

    def put(self, client: Any, place: Place, records: Sequence[Record]) -> list[AttemptResult]:
        """Write the records as one object."""
        bucket, _, prefix = place.path.partition("/")
        lines = [
            serialize_record(record, requires_json=True).translate(_NEWLINES_TO_SPACES) for record in records
        ]
        object_key = "/".join(
            [
                *filter(None, [prefix.strip("/")]),
                *_get_hour_path(lines),
                f"{_hash_batch(place, records)}.jsonl",
            ]
        )
        body = b"".join([line + b"\n" for line in lines])
        response = client.put_object(
            Bucket=bucket,
            Key=object_key,
            Body=body,
            ContentType="application/x-ndjson",
            ContentMD5=b64encode(md5(body, usedforsecurity=False).digest()).decode(),
        )
        receipt = {"object": object_key, "etag": response["ETag"].strip('"')}
        return [stored({**receipt, "line": number}) for number in range(1, len(lines) + 1)]


def _get_hour_path(lines: Sequence[bytes]) -> list[str]:
    """Return the year, month, day and hour of the oldest event, or an empty list if no event has a time."""
    hours = [match.groups() for line in lines if (match := _HOUR.search(line))]
    return [part.decode() for part in min(hours)] if hours else []


def _hash_batch(place: Place, records: Sequence[Record]) -> str:
    return sha256("\n".join([place.webhook, *(record.id for record in records)]).encode()).hexdigest()[:32]
