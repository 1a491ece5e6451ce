"""Search events by any combination of ID, subject, sequence owner, tenant and type, ignoring case.

The sequence owner is the object that was passed as `emit(owner=...)`. IDs, subjects and sequence owners are
looked up in indexes. Tenants and types are found by scanning the newest events.
"""

from collections.abc import Sequence
from heapq import nlargest
from itertools import chain
from typing import Any, Final, NamedTuple

from django.db.models import F, Q, QuerySet

from ..actions.deliveries.search import MAX_INDEX_MATCHES, match_keys, match_word
from ..core.search import has_digit, normalize_id, split_words
from ..core.trimming import trim
from ..db.keyset import InArray
from ..models import Endpoint, Event, Partner, Tenant
from ..tenancy import find_tenants
from .base import MAX_SCANNED_ROWS, match_prefix

# The maximum number of tenants that one name can match.
MAX_MATCHED_TENANTS: Final = 10
# The maximum number of events that each query of a search returns.
MAX_MATCHES_PER_FIELD: Final = 250
# The number of newest events that a search scans. If the search is for an event type and this scan finds
# fewer than MAX_MATCHES_PER_FIELD matches, a second scan reads the newest MAX_SCANNED_ROWS events.
FIRST_SCAN_ROWS: Final = 5_000


class FoundEvents(NamedTuple):
    """The result of an event search.

    Attributes:
        ids: The primary keys of the newest matches.
        all_matches: All matching events. Evaluating this queryset can scan the whole table.
        is_truncated: Whether `ids` may omit some matches.
    """

    ids: Sequence[int]
    all_matches: QuerySet[Event]
    is_truncated: bool = False


def find_events(rows: QuerySet[Event], text: str) -> FoundEvents:
    """Return the events in which every word matches one of the fields.

    Separate queries, each with its own limit, find the newest matches in different fields. With one shared
    limit, many events with the subject "acme" could push the events of the tenant "acme" out of the results.
    """
    words = split_words(text)
    if not words:
        return FoundEvents([], rows.none())
    tenant_ids_by_name = {name: resolve_tenants(rows.db, name) for name in {text, *words}}
    # In the names of these conditions, "all" and "any" refer to the words of the search. For example,
    # `all_match_any_field` selects the events in which every word matches at least one field.
    all_match_tenant_or_type, all_match_any_field, any_matches_id = Q(), Q(), Q()
    for word in words:
        matches_type = _match_types(word, match_group=len(words) > 1)
        matches_tenant_or_type = Q(tenant_id__in=tenant_ids_by_name[word]) | matches_type
        matches_id = match_prefix("public_id", normalize_id(word))
        all_match_tenant_or_type &= matches_tenant_or_type
        all_match_any_field &= matches_tenant_or_type | matches_id | match_word(word)
        any_matches_id |= matches_id
    index_matches = match_keys(rows, words, all_match_any_field)
    # The text before the number in a subject, such as "order" in "order 4711", is not indexed. If the search
    # has no number, the scan must therefore check every field.
    has_number = any(map(has_digit, words))
    scan_condition = all_match_tenant_or_type if has_number else all_match_any_field
    scan_condition |= Q(tenant_id__in=tenant_ids_by_name[text])
    id_lists = [_list_ids(rows.filter(any_matches_id, all_match_any_field).order_by("-public_id"))]
    # Skip the scan if the index has already matched a search of several words with a number, such as "acme
    # 4711", unless the whole text is also the name of a tenant.
    if not (index_matches.ids and has_number and len(words) > 1) or tenant_ids_by_name[text]:
        scan_matches = rows.filter(scan_condition) | (
            index_matches.rows if index_matches.ids is None else rows.none()
        )
        has_type = any("." in word or "*" in word for word in words)
        scan_sizes = (FIRST_SCAN_ROWS, MAX_SCANNED_ROWS) if has_type else (FIRST_SCAN_ROWS,)
        # Scan the events of all tenants (None), as well as those of each matching tenant.
        id_lists += [
            _scan(rows, scan_matches, each, scan_sizes)
            for each in {None, *chain(*tenant_ids_by_name.values())}
        ]
    if index_matches.candidates is not None:
        # The index found too many candidates to list them all, so check only a limited number of them.
        candidate_ids = nlargest(
            MAX_INDEX_MATCHES, index_matches.candidates.values_list("pk", flat=True)[:FIRST_SCAN_ROWS]
        )
        id_lists.append(
            _list_ids(rows.filter(InArray(F("pk"), candidate_ids), all_match_any_field).order_by("-pk"))
        )
    return FoundEvents(
        list(set(index_matches.ids or ()).union(*id_lists)),
        rows.filter((any_matches_id & all_match_any_field) | scan_condition) | index_matches.rows,
        is_truncated=index_matches.candidates is not None or MAX_MATCHES_PER_FIELD in map(len, id_lists),
    )


def resolve_tenants(alias: str, name: str) -> list[str]:
    """Return the IDs of the tenants that a search term refers to.

    If any event has exactly this tenant ID, return only that ID. Otherwise, look for tenant IDs that differ
    only in case, and finally for tenants with a matching name.
    """
    if Event.objects.using(alias).filter(tenant_id=name).order_by("-occurred_at").values("pk")[:1]:
        return [name]
    # Look at the endpoints, because a tenant can have endpoints without having a Tenant row.
    endpoint_tenant_ids = (
        Endpoint.objects.using(alias).filter(tenant_id__iexact=name).values_list("tenant_id", flat=True)
    )
    tenant_ids = [str(each) for each in endpoint_tenant_ids.distinct()[:MAX_MATCHED_TENANTS]]
    return tenant_ids or find_tenants(alias, name, MAX_MATCHED_TENANTS)


def filter_by_scope(rows: QuerySet[Any], term: str, *scopes: str) -> QuerySet[Any] | None:
    """Apply a search such as `tenant:acme`. Return None if the term starts with none of the scopes.

    The search ignores case, but a case-insensitive query on `rows` could not use an index. The exact
    spellings of the ID are therefore looked up first, in the smaller endpoint and tenant or partner tables.
    """
    scope, colon, name = map(trim, term.partition(":"))
    scope = scope.lower()
    if not colon or scope not in scopes:
        return None
    column, model = f"{scope}_id", Tenant if scope == "tenant" else Partner
    endpoints = Endpoint.objects.using(rows.db).filter(**{f"{column}__iexact": name})
    known_spellings = {
        *endpoints.values_list(column, flat=True).distinct(),
        *model.objects.using(rows.db).filter(pk__iexact=name).values_list("pk", flat=True),
    }
    return rows.filter(
        **{f"{column}__in": [name] if name in known_spellings else {name, name.lower(), *known_spellings}}
    )


def _scan(
    rows: QuerySet[Event], matches: QuerySet[Event], tenant_id: str | None, sizes: Sequence[int]
) -> list[int]:
    """Return the IDs of the `matches` among the newest events of a tenant, or of all tenants for None.

    `sizes` lists increasing numbers of events to scan. The next size is tried only if the scan found fewer
    than MAX_MATCHES_PER_FIELD matches and older events exist.
    """
    scope, column = (Q(), "pk") if tenant_id is None else (Q(tenant_id=tenant_id), "occurred_at")
    positions = rows.filter(scope).order_by(f"-{column}").values_list(column, flat=True)
    for size in sizes:
        # This list is empty if there are fewer than `size` events.
        bounds = [Q(**{f"{column}__gte": oldest}) for oldest in positions[size - 1 : size]]
        ids = _list_ids(matches.filter(scope, *bounds).order_by(f"-{column}", "-pk"))
        if not bounds or len(ids) == MAX_MATCHES_PER_FIELD:
            break
    return ids


def _list_ids(rows: QuerySet[Event]) -> list[int]:
    return list(rows.values_list("pk", flat=True)[:MAX_MATCHES_PER_FIELD])


def _match_types(word: str, *, match_group: bool) -> Q:
    """Match an event type, a pattern such as `order.*`, or a comma-separated list of them.

    With `match_group`, "order" means `order.*`, so that "Order 4711" finds the subject "4711".
    """
    if word.isdigit():  # Digits have no case, and an exact comparison is faster.
        return Q(type=word)
    condition = Q(type__istartswith=f"{word}.") if match_group else Q()
    for name in word.split(","):
        condition |= Q(type__istartswith=name[:-1]) if name.endswith("*") else Q(type__iexact=name)
    return condition
