"""Interpret the text of a delivery search, for the portal, the API and the admin."""

from collections.abc import Callable
from dataclasses import dataclass, replace
from uuid import UUID

from django.db.models import Q, QuerySet

from ...core.ids import parse_delivery_id, parse_id
from ...core.text.search import normalize_id, split_words, unwrap_ids
from ...core.text.texts import translatable
from ...models import Attempt, Endpoint
from .request_ids import find_endpoints_by_uuid, scan_for_id
from .search import EventMatches


@dataclass(frozen=True, slots=True)
class DeliveryQuery:
    """What a search selects. A delivery must meet every part.

    Attributes:
        endpoint_condition: A filter on the delivery's endpoint.
        delivery_ids: The primary keys of the deliveries, or None if the search has no ID of a request.
        events: The matching events, or None if the search is only for IDs of other objects.
        warnings: Explanations of why the result may lack what the user is looking for.
        test_attempt: The attempt of a test event, if the search has its ID or that of its event.
    """

    endpoint_condition: Q
    delivery_ids: frozenset[int] | None = None
    events: EventMatches | None = None
    warnings: tuple[str, ...] = ()
    test_attempt: Attempt | None = None

    def with_deliveries(self, ids: frozenset[int]) -> DeliveryQuery:
        """Return a query that selects only those of its deliveries that have these primary keys."""
        return replace(self, delivery_ids=ids if self.delivery_ids is None else ids & self.delivery_ids)


def build_query(
    endpoints: QuerySet[Endpoint], text: str, find_events: Callable[[str], EventMatches]
) -> DeliveryQuery:
    """Resolve the IDs in a search, and pass the other words to `find_events`.

    `endpoints` are those that the user can see. The caller must also restrict the deliveries to them.
    """
    query = DeliveryQuery(Q())
    attempts = Attempt.objects.filter(endpoint__in=endpoints.order_by())
    words = split_words(unwrap_ids(text))
    event_words = []
    for word in words:
        public_id = normalize_id(word)
        if parse_id("whk", public_id) is not None:
            query = replace(query, endpoint_condition=query.endpoint_condition & Q(public_id=public_id))
        elif (delivery_id := parse_delivery_id(public_id)) is not None:
            query = query.with_deliveries(frozenset([delivery_id]))
        elif (found := _select_attempts(attempts, public_id)) is not None:
            ids = frozenset(filter(None, found.values_list("delivery_id", flat=True)))
            query = query.with_deliveries(ids) if ids else _point_to_test(query, _find_test(found))
        else:
            event_words.append(word)
    if words and not event_words:
        return query
    events = find_events(" ".join(event_words))
    if len(event_words) == 1 and not events.ids and events.candidates is None:
        return _look_up_request_id(replace(query, events=events), endpoints, attempts, event_words[0])
    return replace(query, events=events, warnings=(*query.warnings, *events.warnings))


def _select_attempts(attempts: QuerySet[Attempt], public_id: str) -> QuerySet[Attempt] | None:
    """Return the attempts with this attempt ID or batch ID, or None if it is neither."""
    for prefix, column in (("att", "pk"), ("bat", "batch_id")):
        if (value := parse_id(prefix, public_id)) is not None:
            return attempts.filter(**{column: UUID(int=value)})
    return None


def _look_up_request_id(
    query: DeliveryQuery, endpoints: QuerySet[Endpoint], attempts: QuerySet[Attempt], word: str
) -> DeliveryQuery:
    """Try the other kinds of ID for a word that is not in the event indexes."""
    if public_ids := find_endpoints_by_uuid(endpoints, word):
        condition = query.endpoint_condition & Q(public_id__in=public_ids)
        return replace(query, endpoint_condition=condition, events=None)
    event_id = normalize_id(word)
    if parse_id("evt", event_id) is not None and (test := _find_test(attempts.filter(event_id=event_id))):
        return replace(_point_to_test(query, test), events=None)
    scan = scan_for_id(endpoints, word)
    warnings = list(query.warnings)
    if scan.is_truncated:
        warnings.append(
            translatable(
                "Only recent deliveries were checked for this kind of ID. To search all of them, enter the "
                "value of the request's webhook-delivery-id header."
            )
        )
    if scan.ids:
        query = replace(query.with_deliveries(frozenset(scan.ids)), events=None)
    return replace(query, warnings=(*warnings, *(query.events.warnings if query.events else ())))


def _find_test(attempts: QuerySet[Attempt]) -> Attempt | None:
    return next(iter(attempts.filter(delivery__isnull=True).select_related("endpoint")[:1]), None)


def _point_to_test(query: DeliveryQuery, attempt: Attempt | None) -> DeliveryQuery:
    """Return a query that selects nothing, because a test has no delivery, and that names the test."""
    query = query.with_deliveries(frozenset())
    if attempt is None:
        return query
    warning = translatable(
        "This ID belongs to a test event for the endpoint {endpoint}. Test events have no delivery.",
        endpoint=attempt.endpoint.public_id,
    )
    return replace(query, warnings=(warning,), test_attempt=attempt)
