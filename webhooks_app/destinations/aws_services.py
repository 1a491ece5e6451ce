"""SQS, SNS, EventBridge and Kinesis: what a request to each looks like, and what it answers for each event.

Their URLs are those of AWS with another scheme: `sqs://sqs.eu-west-1.amazonaws.com/123456789012/orders`.
"""

import json
import logging
import re
from collections.abc import Mapping, Sequence
from hashlib import sha256
from time import monotonic
from typing import Any, Final

from ..core.headers import EVENT_TYPE
from ..core.states import AttemptResult
from ..core.untrusted import shown
from .aws import AWS, INVALID_INPUT, meaning_of, media_type_of, whole
from .broker import Place, Record, refused, stored

logger = logging.getLogger("webhooks_app.destinations")

# Seconds between two checks that an EventBridge bus exists.
BUS_CHECK_INTERVAL: Final = 300
# Of a message; SQS and SNS take no more, and no other names.
MOST_ATTRIBUTES: Final = 10
_ATTRIBUTE: Final = re.compile(r"[A-Za-z0-9_-]+")
# The characters of JSON that SQS and SNS refuse, and how JSON writes them otherwise.
_NONCHARACTERS: Final = {0xFFFE: "\\ufffe", 0xFFFF: "\\uffff"}
_GROUP: Final = re.compile(r"[!-~]{1,128}")


def _text(record: Record) -> str:
    return whole(record).decode().translate(_NONCHARACTERS)


def _attributes(record: Record) -> dict[str, Any]:
    """Return the headers of a webhook as attributes of a message.

    Without the signatures if attributes went into the body: they are those of the data alone.
    """
    own = (("content-type", media_type_of(record)), (EVENT_TYPE, record.type))
    rows = [*own, *(() if record.attributes else record.headers)]
    fitting = [row for row in rows if _ATTRIBUTE.fullmatch(row[0])][:MOST_ATTRIBUTES]
    return {name: {"DataType": "String", "StringValue": value} for name, value in fitting}


def _entries(place: Place, records: Sequence[Record], body: str) -> list[dict[str, Any]]:
    """Return messages as SQS and SNS take them; `body` is the service's name for the text."""
    return [
        {
            "Id": str(number),
            body: _text(record),
            "MessageAttributes": _attributes(record),
            **_order(place, record),
        }
        for number, record in enumerate(records)
    ]


def _order(place: Place, record: Record) -> dict[str, str]:
    """Return what FIFO queues and topics keep the order by, and know an event by that comes again."""
    if not place.path.endswith(".fifo"):
        return {}
    key = record.key if _GROUP.fullmatch(record.key) else sha256(record.key.encode()).hexdigest()
    unique = sha256(f"{place.webhook}/{record.unique}".encode()).hexdigest()
    return {"MessageGroupId": key, "MessageDeduplicationId": unique}


def _entry_failure(code: str, message: str) -> AttemptResult:
    """Return the result of a failed entry. Only an error about the entry's own content is permanent."""
    otherwise = "refused" if INVALID_INPUT.search(code) else "unavailable"
    return refused(*meaning_of(code, message, otherwise=otherwise))


def _by_id(reply: Mapping[str, Any], count: int) -> list[AttemptResult]:
    """Return what an answer says of each message, by the numbers that they were sent under."""
    found = {each["Id"]: stored({"message_id": each["MessageId"]}) for each in reply.get("Successful", ())}
    for each in reply.get("Failed", ()):
        found[each["Id"]] = _entry_failure(each["Code"], each.get("Message", ""))
    return [found[str(number)] for number in range(count)]


def _in_order(rows: Sequence[Mapping[str, Any]], receipt: str) -> list[AttemptResult]:
    """Return what an answer says of the events, in order; `receipt` names what it has of stored ones."""
    return [
        _entry_failure(each["ErrorCode"], each.get("ErrorMessage", ""))
        if each.get("ErrorCode")
        else stored({name: each[name] for name in receipt.split()})
        for each in rows
    ]


class SQS(AWS):
    """Sends messages to a queue."""

    kind = service = "sqs"
    ports = {"sqs": 443, "sqs+http": 80}
    plain = ("sqs+http",)
    most_events = 10
    most_bytes = 1_000_000
    path = re.compile(r"(?:[\w-]+/)+[\w-]{1,80}(?:\.fifo)?", re.ASCII)
    example = "123456789012/orders"

    def put(self, client: Any, place: Place, records: Sequence[Record]) -> list[AttemptResult]:
        """Send one batch of messages."""
        entries = _entries(place, records, "MessageBody")
        queue = f"{self.endpoint(place)}/{place.path}"
        return _by_id(client.send_message_batch(QueueUrl=queue, Entries=entries), len(records))


class SNS(AWS):
    """Publishes messages to a topic."""

    kind = service = "sns"
    ports = {"sns": 443, "sns+http": 80}
    plain = ("sns+http",)
    most_events = 10
    most_bytes = 250_000
    path = re.compile(r"arn:[\w-]+:sns:[\w-]+:\d+:[\w-]{1,256}(?:\.fifo)?", re.ASCII)
    example = "arn:aws:sns:eu-west-1:123456789012:orders"

    def put(self, client: Any, place: Place, records: Sequence[Record]) -> list[AttemptResult]:
        """Publish one batch of messages."""
        entries = _entries(place, records, "Message")
        reply = client.publish_batch(TopicArn=place.path, PublishBatchRequestEntries=entries)
        return _by_id(reply, len(records))


class EventBridge(AWS):
    """Puts events on a bus."""

    kind = "eventbridge"
    service = "events"
    ports = {"events": 443, "events+http": 80}
    plain = ("events+http",)
    most_events = 10
    most_bytes = 1_000_000
    path = re.compile(r"[\w.-]{1,256}|arn:[\w-]+:events:[\w-]+:\d+:event-bus/[\w.-]{1,256}", re.ASCII)
    example = "default"

    def __init__(self) -> None:
        # The endpoints whose bus was checked in the current interval.
        self._checked: set[str] = set()
        self._interval_ends = 0.0

    def put(self, client: Any, place: Place, records: Sequence[Record]) -> list[AttemptResult]:
        """Put some events on the bus."""
        if self._is_bus_missing(client, place):
            return [refused("target_missing", "ResourceNotFoundException")] * len(records)
        entries = [{"EventBusName": place.path, **_entry(record)} for record in records]
        return _in_order(client.put_events(Entries=entries)["Entries"], "EventId")

    def _is_bus_missing(self, client: Any, place: Place) -> bool:
        """Check the bus, because PutEvents reports success for a bus that does not exist."""
        if monotonic() >= self._interval_ends:
            self._checked, self._interval_ends = set(), monotonic() + BUS_CHECK_INTERVAL
        if place.path == "default" or place.name in self._checked:
            return False
        try:
            client.describe_event_bus(Name=place.path)
        except client.exceptions.ResourceNotFoundException:
            return True
        except client.exceptions.ClientError as error:  # The permission for the check is optional.
            message = (
                "Could not check the EventBridge bus of endpoint %s (%s). It needs events:DescribeEventBus."
            )
            logger.warning(message, place.webhook, shown(error.response["Error"].get("Code")))
        self._checked.add(place.name)
        return False


def _entry(record: Record) -> dict[str, Any]:
    """Return an event as EventBridge has it: its rules see source and type beside the detail."""
    detail = _text(record)
    said = json.loads(detail)
    is_cloudevent = isinstance(said, dict) and "specversion" in said
    return {
        "Source": (is_cloudevent and said.get("source")) or "webhooks",
        **({"Time": said["time"]} if is_cloudevent and "time" in said else {}),
        "DetailType": record.type,
        "Detail": detail,
    }


class Kinesis(AWS):
    """Puts records into a data stream."""

    kind = service = "kinesis"
    ports = {"kinesis": 443, "kinesis+http": 80}
    plain = ("kinesis+http",)
    path = re.compile(r"[\w.-]{1,128}", re.ASCII)
    example = "orders"

    def put(self, client: Any, place: Place, records: Sequence[Record]) -> list[AttemptResult]:
        """Put some records into the stream; those with the same key go to the same shard."""
        rows = [{"Data": whole(record), "PartitionKey": record.key[:256]} for record in records]
        reply = client.put_records(StreamName=place.path, Records=rows)
        return _in_order(reply["Records"], "ShardId SequenceNumber")
