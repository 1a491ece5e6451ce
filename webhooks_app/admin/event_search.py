"""Search events by any combination of ID, subject, owner, customer and type, ignoring case."""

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

# Limits on the tenants that a name can match and the events returned per searched field.
MAX_MATCHED_TENANTS: Final = 10
MAX_MATCHES_PER_FIELD: Final = 250
# Only a search for a rare event type scans more rows than this.
FIRST_SCAN_ROWS: Final = 5_000


class FoundEvents(NamedTuple):
    """The primary keys of the newest matches, and a queryset of all matches that can scan the table."""

    ids: Sequence[int]
    everything: QuerySet[Event]
    is_truncated: bool = False


def find_events(rows: QuerySet[Event], text: str) -> FoundEvents:
    """Return the events in which every word matches one of the fields.

    The newest matches for each field are combined. Customers choose types and subjects, so a match in one
    field must not hide matches in another.
    """
    words = split_words(text)
    if not words:
        return FoundEvents([], rows.none())
    tenants = {name: resolve_tenants(rows.db, name) for name in {text, *words}}
    # `labels` requires every word to name the tenant or the type, and `anywhere` accepts any field.
    labels, anywhere, by_id = Q(), Q(), Q()
    for word in words:
        label = Q(tenant_id__in=tenants[word]) | _match_types(word, match_group=len(words) > 1)
        has_id = match_prefix("public_id", normalize_id(word))
        labels &= label
        anywhere &= label | has_id | match_word(word)
        by_id |= has_id
    matches = match_keys(rows, words, anywhere)
    # A search without a number can also name the label of a subject, which is not indexed.
    is_numbered = any(map(has_digit, words))
    unindexed = (labels if is_numbered else anywhere) | Q(tenant_id__in=tenants[text])
    results = [_list_ids(rows.filter(by_id, anywhere).order_by("-public_id"))]
    # Several words that the index has matched, such as "acme 4711", need no scan for tenants and types.
    if not (matches.ids and is_numbered and len(words) > 1) or tenants[text]:
        scanned = rows.filter(unindexed) | (matches.rows if matches.ids is None else rows.none())
        has_type = any("." in word or "*" in word for word in words)
        sizes = (FIRST_SCAN_ROWS, MAX_SCANNED_ROWS) if has_type else (FIRST_SCAN_ROWS,)
        results += [_scan(rows, scanned, each, sizes) for each in {None, *chain(*tenants.values())}]
    if matches.candidates is not None:
        ids = nlargest(MAX_INDEX_MATCHES, matches.candidates.values_list("pk", flat=True)[:FIRST_SCAN_ROWS])
        results.append(_list_ids(rows.filter(InArray(F("pk"), ids), anywhere).order_by("-pk")))
    return FoundEvents(
        list(set(matches.ids or ()).union(*results)),
        rows.filter((by_id & anywhere) | unindexed) | matches.rows,
        is_truncated=matches.candidates is not None or MAX_MATCHES_PER_FIELD in map(len, results),
    )


def resolve_tenants(alias: str, name: str) -> list[str]:
    """Return the tenant with exactly this ID if it has events, and otherwise those with a similar name."""
    if Event.objects.using(alias).filter(tenant_id=name).order_by("-occurred_at").values("pk")[:1]:
        return [name]
    # A tenant needs no Tenant row.
    owners = Endpoint.objects.using(alias).filter(tenant_id__iexact=name).values_list("tenant_id", flat=True)
    similar = [str(each) for each in owners.distinct()[:MAX_MATCHED_TENANTS]]
    return similar or find_tenants(alias, name, MAX_MATCHED_TENANTS)


def filter_by_scope(rows: QuerySet[Any], term: str, *scopes: str) -> QuerySet[Any] | None:
    """Apply a search such as `tenant:acme`. Return None if the term starts with none of the scopes.

    The ID's letter case is looked up in the smaller tables, so that the query on `rows` can use an index.
    """
    scope, colon, name = map(trim, term.partition(":"))
    scope = scope.lower()
    if not colon or scope not in scopes:
        return None
    column, model = f"{scope}_id", Tenant if scope == "tenant" else Partner
    endpoints = Endpoint.objects.using(rows.db).filter(**{f"{column}__iexact": name})
    known = {
        *endpoints.values_list(column, flat=True).distinct(),
        *model.objects.using(rows.db).filter(pk__iexact=name).values_list("pk", flat=True),
    }
    return rows.filter(**{f"{column}__in": [name] if name in known else {name, name.lower(), *known}})


def _scan(
    rows: QuerySet[Event], matches: QuerySet[Event], tenant_id: str | None, sizes: Sequence[int]
) -> list[int]:
    """Search the newest events, of one tenant or of all, in windows of growing size until enough match."""
    scope, column = (Q(), "pk") if tenant_id is None else (Q(tenant_id=tenant_id), "occurred_at")
    positions = rows.filter(scope).order_by(f"-{column}").values_list(column, flat=True)
    for size in sizes:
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
    if word.isdigit():  # This avoids converting the case of every scanned row.
        return Q(type=word)
    condition = Q(type__istartswith=f"{word}.") if match_group else Q()
    for name in word.split(","):
        condition |= Q(type__istartswith=name[:-1]) if name.endswith("*") else Q(type__iexact=name)
    return condition
