"""The SQS, SNS, EventBridge and Kinesis destinations.

An endpoint's URL is the AWS URL with another scheme: `sqs://sqs.eu-west-1.amazonaws.com/123456789012/orders`.
"""

import json
import logging
import re
from collections.abc import Mapping, Sequence
from hashlib import sha256
from time import monotonic
from typing import Any, Final

from ..core.addresses.ssrf import Target
from ..core.errors.brokers import CLOCK_DETAILS
from ..core.errors.services.aws import (
    EVENTBRIDGE_ERRORS,
    KINESIS_ERRORS,
    SNS_ERRORS,
    SQS_ERRORS,
    classify_error,
)
from ..core.errors.services.table import ErrorTable
from ..core.http.headers import EVENT_TYPE
from ..core.states import AttemptResult
from ..core.text.untrusted import sanitize_name
from .aws import AWS, get_media_type, serialize_record
from .broker import Place, Record, refused, stored

logger = logging.getLogger("webhooks_app.destinations")

# Seconds between two checks that an EventBridge bus exists.
BUS_CHECK_INTERVAL_SECONDS: Final = 300
# SQS and SNS limit the number of attributes per message and the characters in their names.
MAX_ATTRIBUTES: Final = 10
_ATTRIBUTE_NAME: Final = re.compile(r"[A-Za-z0-9_-]+")
# JSON escapes for the characters that are valid in JSON but rejected by SQS and SNS.
_NONCHARACTERS: Final = {0xFFFE: "\\ufffe", 0xFFFF: "\\uffff"}
_GROUP_ID: Final = re.compile(r"[!-~]{1,128}")


def _serialize_as_text(record: Record, *, requires_json: bool = False) -> str:
    return serialize_record(record, requires_json=requires_json).decode().translate(_NONCHARACTERS)


def _build_attributes(record: Record) -> dict[str, Any]:
    """Return the webhook headers as message attributes.

    In CloudEvents binary mode, `serialize_record()` merges the attributes into the body. The signatures do
    not match that new body, so only the content type and the event type are returned.
    """
    type_headers = (("content-type", get_media_type(record)), (EVENT_TYPE, record.type))
    headers = dict([*type_headers, *(() if record.attributes else record.headers)])
    names = [name for name in headers if _ATTRIBUTE_NAME.fullmatch(name)][:MAX_ATTRIBUTES]
    return {name: {"DataType": "String", "StringValue": headers[name]} for name in names}


def _build_entries(place: Place, records: Sequence[Record], body_field: str) -> list[dict[str, Any]]:
    """Return the entries of an SQS or SNS batch. `body_field` is the name of the message body field."""
    return [
        {
            "Id": str(index),
            body_field: _serialize_as_text(record),
            "MessageAttributes": _build_attributes(record),
            **_build_fifo_fields(place, record),
        }
        for index, record in enumerate(records)
    ]


def _build_fifo_fields(place: Place, record: Record) -> dict[str, str]:
    """Return the message group and the deduplication ID for a FIFO queue or topic."""
    if not place.path.endswith(".fifo"):
        return {}
    group_id = record.key if _GROUP_ID.fullmatch(record.key) else sha256(record.key.encode()).hexdigest()
    deduplication_id = sha256(f"{place.webhook}/{record.unique}".encode()).hexdigest()
    return {"MessageGroupId": group_id, "MessageDeduplicationId": deduplication_id}


def _classify_failed_entry(errors: ErrorTable, code: str, message: str | None) -> AttemptResult:
    return refused(*classify_error(errors, code, message or "", status=None))


def _parse_results_by_id(errors: ErrorTable, response: Mapping[str, Any], count: int) -> list[AttemptResult]:
    """Return the results from a response that identifies messages by their entry IDs."""
    results = {
        entry["Id"]: stored({"message_id": entry["MessageId"]}) for entry in response.get("Successful", ())
    }
    for entry in response.get("Failed", ()):
        results[entry["Id"]] = _classify_failed_entry(errors, entry["Code"], entry.get("Message"))
    return [results[str(index)] for index in range(count)]


def _parse_ordered_results(
    errors: ErrorTable, entries: Sequence[Mapping[str, Any]], receipt_fields: str
) -> list[AttemptResult]:
    """Return the results from a response that lists its entries in the order of the request.

    `receipt_fields` is a space-separated list of the response fields to store with a successful attempt.
    """
    return [
        _classify_failed_entry(errors, entry["ErrorCode"], entry.get("ErrorMessage"))
        if entry.get("ErrorCode")
        else stored({name: entry[name] for name in receipt_fields.split()})
        for entry in entries
    ]


class SQS(AWS):
    """Send messages to an SQS queue."""

    kind = service = "sqs"
    errors = SQS_ERRORS
    ports = {"sqs": 443, "sqs+http": 80}
    plain = ("sqs+http",)
    most_events = 10
    most_bytes = 1_000_000
    path = re.compile(r"(?:[\w-]+/)+[\w-]{1,80}(?:\.fifo)?", re.ASCII)
    example = "123456789012/orders"

    def put(self, client: Any, place: Place, records: Sequence[Record]) -> list[AttemptResult]:
        """Send one batch of messages."""
        entries = _build_entries(place, records, "MessageBody")
        queue_url = f"{self.endpoint(place)}/{place.path}"
        response = client.send_message_batch(QueueUrl=queue_url, Entries=entries)
        return _parse_results_by_id(self.errors, response, len(records))


class SNS(AWS):
    """Publish messages to an SNS topic."""

    kind = service = "sns"
    errors = SNS_ERRORS
    ports = {"sns": 443, "sns+http": 80}
    plain = ("sns+http",)
    most_events = 10
    most_bytes = 250_000
    path = re.compile(r"arn:[\w-]+:sns:[\w-]+:\d+:[\w-]{1,256}(?:\.fifo)?", re.ASCII)
    example = "arn:aws:sns:eu-west-1:123456789012:orders"

    def put(self, client: Any, place: Place, records: Sequence[Record]) -> list[AttemptResult]:
        """Publish one batch of messages."""
        entries = _build_entries(place, records, "Message")
        response = client.publish_batch(TopicArn=place.path, PublishBatchRequestEntries=entries)
        return _parse_results_by_id(self.errors, response, len(records))


class EventBridge(AWS):
    """Send events to an EventBridge bus."""

    kind = "eventbridge"
    service = "events"
    errors = EVENTBRIDGE_ERRORS
    ports = {"events": 443, "events+http": 80}
    plain = ("events+http",)
    sends_headers = False
    most_events = 10
    most_bytes = 1_000_000
    path = re.compile(r"[\w.-]{1,256}|arn:[\w-]+:events:[\w-]+:\d+:event-bus/[\w.-]{1,256}", re.ASCII)
    example = "default"

    def __init__(self) -> None:
        # The endpoints whose bus was checked in the current interval.
        self._checked_endpoints: set[tuple[str, Target]] = set()
        self._interval_ends_at = 0.0

    def put(self, client: Any, place: Place, records: Sequence[Record]) -> list[AttemptResult]:
        """Send one batch of events."""
        if self._is_bus_missing(client, place):
            return [refused("target_missing", "ResourceNotFoundException")] * len(records)
        entries = [{"EventBusName": place.path, **_build_eventbridge_entry(record)} for record in records]
        return _parse_ordered_results(self.errors, client.put_events(Entries=entries)["Entries"], "EventId")

    def _is_bus_missing(self, client: Any, place: Place) -> bool:
        """Return whether the bus does not exist. PutEvents reports success even for a missing bus."""
        if monotonic() >= self._interval_ends_at:
            self._checked_endpoints, self._interval_ends_at = set(), monotonic() + BUS_CHECK_INTERVAL_SECONDS
        if place.path == "default" or (place.name, place.target) in self._checked_endpoints:
            return False
        try:
            client.describe_event_bus(Name=place.path)
        except client.exceptions.ResourceNotFoundException:
            return True
        except client.exceptions.ClientError as error:
            # The credentials need not allow this check, and an emulator need not support it. After an error
            # that can pass, the check must be repeated, or the events for a missing bus would be lost.
            status = error.response["ResponseMetadata"]["HTTPStatusCode"]
            failure = self.classify_response(error)
            if (
                status in (500, 502, 503, 504)
                or failure.error == "throttled"
                or failure.detail in CLOCK_DETAILS
            ):
                raise
            message = (
                "Could not check the EventBridge bus of endpoint %s (%s). "
                "The endpoint's AWS credentials need the permission events:DescribeEventBus."
            )
            logger.warning(message, place.webhook, sanitize_name(error.response["Error"].get("Code")))
        self._checked_endpoints.add((place.name, place.target))
        return False


def _build_eventbridge_entry(record: Record) -> dict[str, Any]:
    """Return an EventBridge entry.

    The source and the type are separate fields so that rules can match them.
    """
    detail = _serialize_as_text(record, requires_json=True)
    event = json.loads(detail)
    is_cloudevent = isinstance(event, dict) and "specversion" in event
    return {
        "Source": (is_cloudevent and event.get("source")) or "webhooks",
        **({"Time": event["time"]} if is_cloudevent and "time" in event else {}),
        "DetailType": record.type,
        "Detail": detail,
    }


class Kinesis(AWS):
    """Write records to a Kinesis data stream."""

    kind = service = "kinesis"
    errors = KINESIS_ERRORS
    ports = {"kinesis": 443, "kinesis+http": 80}
    plain = ("kinesis+http",)
    sends_headers = False
    path = re.compile(r"[\w.-]{1,128}", re.ASCII)
    example = "orders"

    def put(self, client: Any, place: Place, records: Sequence[Record]) -> list[AttemptResult]:
        """Write one batch of records. Records with the same key go to the same shard."""
        entries = [{"Data": serialize_record(record), "PartitionKey": record.key[:256]} for record in records]
        response = client.put_records(StreamName=place.path, Records=entries)
        return _parse_ordered_results(self.errors, response["Records"], "ShardId SequenceNumber")
