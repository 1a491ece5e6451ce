"""Find the deliveries behind the IDs in a request that are not stored in an index.

Some formats send IDs that are hashes, and trace IDs have no index. Such an ID is compared with the newest
deliveries for a limited time. Each kind of ID is looked for only if the text has its form.
"""

import hashlib
import json
import re
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from typing import Final, NamedTuple
from uuid import UUID

from django.db.models import F, QuerySet

from ... import conf
from ...core.extensions import EndpointInfo
from ...core.formats import MCP
from ...core.formats.django_webhook import DjangoWebhook2Format, get_event_uuid
from ...core.ids import message_id
from ...core.text.search import has_digit, parse_trace_id, parse_uuid
from ...db.keyset import InArray, Key, build_range_filter, skip_empty_pages
from ...db.outbox import skip_if_unavailable
from ...models import Attempt, Delivery, Endpoint, OutboxEntry, TopicSubscription
from .newest import limit_delivery_scan

_MCP_MESSAGE_ID: Final = re.compile(r"msg_(?:gap_)?[0-9a-f]{32}")
# A shorter word is more likely to be part of a subject than the ID of a producer's CloudEvent.
_MIN_PRODUCER_ID_LENGTH: Final = 8
_KEYS: Final = ("event_id", "pk")

# Takes some deliveries and returns the primary keys of those that were sent with the ID.
_Matcher = Callable[[QuerySet[Delivery]], Iterable[int]]


class ScanResult(NamedTuple):
    """The primary keys of the matching deliveries, and whether older deliveries were left unchecked."""

    ids: list[int]
    is_truncated: bool


def find_endpoints_by_uuid(endpoints: QuerySet[Endpoint], word: str) -> list[str]:
    """Return the public IDs of the endpoints that send this UUID in django-webhook's formats and scheme."""
    if (uuid := parse_uuid(word)) is None:
        return []
    # A UUID that the app derives has version 5. Any other UUID can only be an external ID.
    rows = endpoints if uuid.version == 5 else endpoints.filter(external_id__icontains=uuid.hex[:8])
    ids = rows.values_list("public_id", "external_id")
    return [public_id for public_id, external_id in ids if EndpointInfo(public_id, external_id).uuid == uuid]


def scan_for_id(endpoints: QuerySet[Endpoint], word: str) -> ScanResult:
    """Return the newest deliveries of these endpoints that were sent with the ID `word`."""
    is_truncated = False
    for senders, matcher in _select_matchers(endpoints, word):
        result = _scan(senders, matcher)
        if result.ids:
            return result
        is_truncated |= result.is_truncated
    return ScanResult([], is_truncated)


def _select_matchers(
    endpoints: QuerySet[Endpoint], word: str
) -> Iterator[tuple[QuerySet[Endpoint], _Matcher]]:
    """Yield the endpoints that can have sent the word, and a matcher, for each kind of ID that it can be."""
    # `formats` also holds an endpoint's earlier formats.
    if _MCP_MESSAGE_ID.fullmatch(word.lower()):
        yield endpoints.filter(formats__icontains=MCP), partial(_match_message_id, word.lower())
    if (uuid := parse_uuid(word)) and uuid.version == 5:
        yield endpoints.filter(formats__icontains=DjangoWebhook2Format.name), partial(_match_event_uuid, uuid)
    if trace_id := parse_trace_id(word):
        yield endpoints, partial(_match_trace_id, trace_id)
    may_be_producer_id = has_digit(word) and len(word) >= _MIN_PRODUCER_ID_LENGTH
    if may_be_producer_id and TopicSubscription.objects.exists():
        yield endpoints.filter(formats__icontains="cloudevents"), partial(_match_producer_id, word)


def _scan(endpoints: QuerySet[Endpoint], matcher: _Matcher) -> ScanResult:
    limit_scan = limit_delivery_scan(endpoints, *_KEYS, is_filtered=True)
    deliveries = Delivery.objects.filter(endpoint__in=endpoints.order_by())

    def read_page(last: Key | None) -> tuple[list[int], Key | None]:
        scanned, lowest = limit_scan(last, 1)
        return list(matcher(deliveries.filter(scanned, build_range_filter(_KEYS, last, lowest)))), lowest

    ids, next_key = skip_empty_pages(read_page, None)
    return ScanResult(ids, is_truncated=next_key is not None)


def _match_message_id(text: str, deliveries: QuerySet[Delivery]) -> Iterator[int]:
    rows = deliveries.values_list("pk", "endpoint__public_id", "event__public_id", "event__type")
    for pk, endpoint_id, event_id, event_type in rows:
        # Stored deliveries may have been sent with a hash of their primary key.
        key_hash = hashlib.sha256(f"{endpoint_id} {pk}".encode()).hexdigest()[:32]
        if message_id(endpoint_id, event_id, event_type) == text or text.endswith(key_hash):
            yield pk


def _match_event_uuid(uuid: UUID, deliveries: QuerySet[Delivery]) -> Iterator[int]:
    rows = deliveries.values_list("pk", "endpoint__public_id", "endpoint__external_id", "event__public_id")
    for pk, endpoint_id, external_id, event_id in rows:
        if get_event_uuid(EndpointInfo(endpoint_id, external_id), event_id) == uuid:
            yield pk


def _match_trace_id(trace_id: str, deliveries: QuerySet[Delivery]) -> Iterable[int]:
    ids = list(deliveries.values_list("pk", flat=True))
    attempts = Attempt.objects.filter(InArray(F("delivery_id"), ids), trace_id=trace_id)
    return attempts.values_list("delivery_id", flat=True)


def _match_producer_id(text: str, deliveries: QuerySet[Delivery]) -> Iterator[int]:
    """Match the `id` of a CloudEvent from a topic, which receivers get instead of the event's ID."""
    # Maps an outbox database to the deliveries of each of its entries.
    outboxes: dict[str, dict[int, list[int]]] = defaultdict(lambda: defaultdict(list))
    for pk, alias, entry_id in deliveries.values_list("pk", "event__outbox_alias", "event__outbox_id"):
        if entry_id is not None and alias in conf.current().OUTBOX_DATABASES:
            outboxes[alias][entry_id].append(pk)
    for alias, ids_by_entry in outboxes.items():
        entries = OutboxEntry.objects.using(alias).filter(InArray(F("pk"), list(ids_by_entry)))
        rows = entries.filter(attributes__isnull=False).values_list("pk", "attributes")
        with skip_if_unavailable(alias):
            for entry_id, attributes in rows:
                if json.loads(attributes or "{}").get("id") == text:
                    yield from ids_by_entry[entry_id]
