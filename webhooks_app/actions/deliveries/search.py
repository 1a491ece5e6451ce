"""Search events by ID, subject and sequence owner.

The subject and the sequence owner are the `subject` and `owner` arguments of `emit()`. In this module,
"owner" always means the sequence owner.

Payloads are never searched, because they can contain fields that an endpoint may not receive.
"""

import re
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from typing import Final

from django.apps import apps
from django.db.models import F, Q, QuerySet, TextField, Value
from django.db.models.functions import Concat
from django.db.models.lookups import Exact, GreaterThanOrEqual, IContains, LessThan

from ...core.ids import EVENT_ID
from ...core.search import has_digit, normalize_id, split_words
from ...db.keyset import InArray
from ...models import Event
from ...models.search_key import NumberSuffix, SearchKey, match_exactly
from ..access.actor import VIEW_EVENT, Actor, find_missing_permissions
from ..access.visible import get_forbidden_types, visible_events

# A word with more matches than this is so common that scanning the newest rows finds it faster.
MAX_INDEX_MATCHES: Final = 500
_INDEXED_COLUMNS: Final = ("subject", "owner_id")
# The highest Unicode code point. The keys from `word` to `word + _LAST_CHARACTER` start with `word`.
_LAST_CHARACTER: Final = "\U0010ffff"
# Spaces and separators such as "-" and "/" sort before this character. The keys from `word` to `word +
# _WORD_END` therefore start with `word` as a whole word.
_WORD_END: Final = "0"
# Captures the number at the end of a word that has no other digits, without its leading zeros.
_LAST_NUMBER: Final = re.compile(r"[^0-9]*0*([1-9][0-9]*)")
_EVENT_TYPE: Final = re.compile(r"[A-Za-z][\w-]*\.[A-Za-z*]")


@dataclass(frozen=True, slots=True)
class EventMatches:
    """The result of a search.

    Attributes:
        rows: All matching events. Unless `ids` is set, evaluating this queryset can scan the table.
        ids: The primary keys of all matches, or None if they could not be read from an index.
        candidates: If there were too many matches for `ids`, a queryset that includes all matches and can be
            read from an index.
        is_partial_text: Whether the search is slow, because it is for text that is not indexed or for a
            prefix that many numbers share.
    """

    rows: QuerySet[Event]
    ids: Sequence[int] | None = None
    candidates: QuerySet[Event] | None = None
    is_partial_text: bool = False


def readable_events(actor: Actor) -> QuerySet[Event]:
    """Return the events whose subject, owner and payload the actor may read."""
    if find_missing_permissions(actor, [VIEW_EVENT]):
        return visible_events(actor).none()
    forbidden = get_forbidden_types(actor)
    return visible_events(actor).exclude(type__in=forbidden) if forbidden else visible_events(actor)


def get_readable_event_ids(actor: Actor, events: Iterable[Event]) -> set[int]:
    """Return the primary keys of the events that the actor may read."""
    keys = {event.pk for event in events}
    return set(readable_events(actor).filter(pk__in=keys).values_list("pk", flat=True))


def search_events(actor: Actor, text: str) -> EventMatches:
    """Find the event with the ID `text`, and the events whose subject, owner and type contain every word."""
    visible, words = visible_events(actor), split_words(text)
    by_id: list[int] = []
    if EVENT_ID.fullmatch(text):
        by_id += visible.filter(public_id__in={text, normalize_id(text)}).values_list("pk", flat=True)
    if not words or (by_id and text.lower().startswith("evt_")):
        return _build_matches(visible, by_id)
    condition = Q(*(match_word(word) | _match_type(word) for word in words))
    matches = match_keys(readable_events(actor), words, condition)
    return _build_matches(visible, [*by_id, *(matches.ids or ())]) if by_id else matches


def _match_type(word: str) -> Q:
    """Match part of an event type, a pattern such as `order.*`, or a comma-separated list of them."""
    condition = Q()
    for name in filter(None, word.split(",")):
        condition |= Q(type__istartswith=name[:-1]) if name.endswith(".*") else Q(type__icontains=name)
    return condition


def find_exact_matches(events: QuerySet[Event], **values: str) -> EventMatches:
    """Find the events with exactly these column values."""
    owner_kind = values.pop("owner_kind", None)
    rows = events.filter(match_exactly(**values), match_owner_kind(owner_kind))
    if values.keys().isdisjoint({"public_id", *_INDEXED_COLUMNS}):
        return EventMatches(rows)
    ids = list(rows.values_list("pk", flat=True)[: MAX_INDEX_MATCHES + 1])
    return (
        EventMatches(rows, candidates=rows) if len(ids) > MAX_INDEX_MATCHES else _build_matches(events, ids)
    )


def match_owner_kind(kind: str | None) -> Q:
    """Return the condition for an `owner_kind` filter. None matches all events.

    `emit()` stores an instance of a proxy model under the name of its concrete model, so the proxy's name
    finds that kind too. That does not apply if a concrete model has the same name as the proxy.
    """
    if kind is None:
        return Q()
    models = [model._meta for model in apps.get_models() if model._meta.model_name == kind]
    kinds = {(meta.concrete_model or meta.model)._meta.model_name for meta in models}
    return Q(owner_kind=kind) if kind in kinds else Q(owner_kind__in={kind, *kinds})


def match_word(word: str) -> Q:
    """Return the condition that the subject or the owner, written as `kind/ID`, contains the word."""
    owner = Concat("owner_kind", Value("/"), "owner_id", output_field=TextField())
    if "/" in word:
        return Q(subject__icontains=word) | Q(IContains(owner, word), owner_id__isnull=False)
    return Q(subject__icontains=word) | Q(owner_id__icontains=word) | Q(owner_kind__icontains=word)


def match_keys(events: QuerySet[Event], words: Sequence[str], condition: Q) -> EventMatches:
    """Look up words in the subject and owner indexes, and return the events that also meet `condition`.

    Whole numbers take precedence over prefixes, so "order 12" finds order 123 only if there is no order 12.

    If any words contain a digit, only those words are looked up. A lookup is called common if it has more
    than MAX_INDEX_MATCHES matches, and rare otherwise.
    """
    words_with_digits = [word for word in words if has_digit(word)]
    for range_end in (_WORD_END, _LAST_CHARACTER) if words_with_digits else (_LAST_CHARACTER,):
        ids, common_condition = list[int](), Q()
        for in_range, ordering in _build_lookups(words_with_digits or words, range_end):
            rows = events.filter(in_range).order_by(*ordering).values_list("pk", flat=True)
            found = list(rows[: MAX_INDEX_MATCHES + 1])
            if len(found) > MAX_INDEX_MATCHES:
                common_condition |= in_range
            else:
                ids += found
        if ids:
            ids = list(events.filter(InArray(F("pk"), ids), condition).values_list("pk", flat=True))
        # Every word must match, so the matches of one rare word are the whole result. The exception is a
        # single word that is rare in one column and common in the other.
        if ids and (not common_condition or len(words_with_digits or words) > 1):
            return _build_matches(events, ids)
        if common_condition:
            candidates = events.filter(common_condition | Q(pk__in=ids))
            is_prefix = bool(words_with_digits) and range_end == _LAST_CHARACTER
            return EventMatches(
                candidates.filter(condition), candidates=candidates, is_partial_text=is_prefix
            )
    # The indexes found nothing. Words without digits, such as "order", and event types are not indexed, so a
    # search that has only such words needs a scan.
    if all(_EVENT_TYPE.match(word) for word in words_with_digits):
        return EventMatches(events.filter(condition), is_partial_text=not any(map(_EVENT_TYPE.match, words)))
    return _build_matches(events, [])


def _build_lookups(words: Sequence[str], end: str) -> Iterator[tuple[Q, list[SearchKey]]]:
    """Yield the condition and ordering of each index lookup for the keys from `word` to `word + end`."""
    for word in words:
        for column in _INDEXED_COLUMNS:
            key, start = SearchKey(column), SearchKey(Value(word))
            in_range = Q(
                GreaterThanOrEqual(key, start),
                LessThan(key, Concat(start, Value(end), output_field=TextField())),
                **{f"{column}__isnull": False},
            )
            # The ordering keeps the planner from scanning the table in the hope of early matches.
            yield in_range, [key]
        if end == _WORD_END and (number := _LAST_NUMBER.fullmatch(word)):
            subject, owner = (Q(Exact(NumberSuffix(column), number[1])) for column in _INDEXED_COLUMNS)
            yield subject | owner, []


def _build_matches(events: QuerySet[Event], ids: Sequence[int]) -> EventMatches:
    return EventMatches(events.filter(InArray(F("pk"), ids)), ids)
