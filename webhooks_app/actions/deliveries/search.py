"""Search events by ID, type, subject and sequence owner, for the portal, the API and the admin.

The subject and the sequence owner are the `subject` and `owner` arguments of `emit()`. In this module,
"owner" always means the sequence owner.

Payloads are never searched, because they can contain fields that an endpoint may not receive.
"""

import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Final

from django.apps import apps
from django.db.models import F, Q, QuerySet, TextField, Value
from django.db.models.functions import Concat
from django.db.models.lookups import Exact, GreaterThanOrEqual, IContains, LessThan

from ...core.ids import EVENT_ID
from ...core.matching.ordering import SUBJECT_KIND
from ...core.text.search import (
    compile_whole_words,
    has_digit,
    is_long_prefix,
    list_id_spellings,
    normalize_id,
    split_words,
    unwrap_ids,
)
from ...core.text.texts import translatable
from ...db.keyset import InArray
from ...models import Event
from ...models.search_key import NumberSuffix, SearchKey, match_exactly
from ..access.actor import VIEW_EVENT, Actor, find_missing_permissions
from ..access.visible import get_forbidden_types, select_forbidden_types, visible_events

# A word with more matches than this is so common that scanning the newest rows finds it faster.
MAX_INDEX_MATCHES: Final = 500
# The indexes lack the words in the middle of a subject. A search that they answer therefore also reads this
# many of the newest events, and has a warning if there are more.
RECENT_EVENTS: Final = 100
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
        warnings: Explanations of why some matches may be missing.
    """

    rows: QuerySet[Event]
    ids: Sequence[int] | None = None
    candidates: QuerySet[Event] | None = None
    is_partial_text: bool = False
    warnings: tuple[str, ...] = ()


def readable_events(actor: Actor) -> QuerySet[Event]:
    """Return the events whose subject, owner and payload the actor may read."""
    if find_missing_permissions(actor, [VIEW_EVENT]):
        return visible_events(actor).none()
    forbidden = get_forbidden_types(actor)
    return visible_events(actor).exclude(type__in=forbidden) if forbidden else visible_events(actor)


def get_readable_event_ids(actor: Actor, events: Iterable[Event]) -> set[int]:
    """Return the primary keys of the events that the actor may read."""
    types = {event.pk: event.type for event in events}
    forbidden = select_forbidden_types(actor, types.values())
    keys = {key for key, name in types.items() if name not in forbidden}
    return set(readable_events(actor).filter(pk__in=keys).values_list("pk", flat=True))


def search_events(
    actor: Actor, text: str, tenants: Mapping[str, Sequence[str]] | None = None
) -> EventMatches:
    """Find the event with the ID `text`, and the events that match every word.

    Args:
        tenants: Maps words to the IDs of tenants. Such a word also matches all events of those tenants.
    """
    visible = visible_events(actor)
    words = split_words(text)
    if not words:
        return _build_matches(visible, [])
    readable = readable_events(actor)
    by_id: list[int] = []
    for word in words:
        is_generated_id = word.lower().startswith("evt_")
        if is_generated_id or len(words) == 1:
            by_id = _find_by_id(visible, word)
        if by_id and is_generated_id:
            if others := [other for other in words if other != word]:
                rows = readable.filter(match_words(others, tenants), pk__in=by_id)
                by_id = list(rows.values_list("pk", flat=True))
            return _build_matches(visible, by_id)
    condition = match_words(words, tenants)
    if _has_wildcard(words):
        return EventMatches(readable.filter(condition), is_partial_text=True)
    recent_ids, has_older = _find_recent(actor, words)
    matches = _match_keys(readable, words, condition, [*recent_ids, *by_id])
    if by_id:
        ids = matches.ids or readable.filter(condition, pk__in=recent_ids).values_list("pk", flat=True)
        matches = _build_matches(visible, [*by_id, *ids])
    is_indexed = matches.ids is not None or matches.candidates is not None
    if not (is_indexed and has_older):
        return matches
    warning = translatable(
        "Older events may be missing if your text is in the middle of their subject. To find those too, "
        "enter {search}",
        search=_add_wildcards(words, tenants or {}),
    )
    return replace(matches, warnings=(warning,))


def _add_wildcards(words: Sequence[str], tenants: Mapping[str, Sequence[str]]) -> str:
    """Return the same search for whole subjects. A word with a `*` names no tenant, so only one gets it."""
    chosen = max(reversed(words), key=lambda word: (not tenants.get(word), has_digit(word)))
    return " ".join(f"*{word}*" if word == chosen else word for word in words)


def _has_wildcard(words: Sequence[str]) -> bool:
    """Return whether a `*` asks for text that is not indexed. The `*` of `order.*` does not."""
    return any("*" in (word[0], word[-1]) and not _EVENT_TYPE.match(word) for word in words)


def rank_match(event: Event, text: str) -> int:
    """Rank an event that matches a search, even if it is unsaved. A closer match has a lower rank.

    As in the indexes, a whole number precedes the start of a number, which precedes any other part of one.
    """
    words = split_words(unwrap_ids(text))
    if _has_wildcard(words) or any(event.public_id in list_id_spellings(word) for word in words):
        return 0
    owner = "" if event.owner_kind in (None, SUBJECT_KIND) else f"{event.owner_kind}/{event.owner_id}"
    rank = 0
    for word in filter(has_digit, words):
        start = rf"(?:^[^0-9]*|(?<![^\W_])0*){re.escape(word)}"
        for pattern in (start, rf"{start}(?![^\W_])"):
            if not any(re.search(pattern, value, re.IGNORECASE) for value in (event.subject or "", owner)):
                rank += 1
    return rank


def _find_by_id(events: QuerySet[Event], word: str) -> list[int]:
    """Return the event with this ID and its replays, whose requests also contain the original's ID."""
    spellings = list(filter(EVENT_ID.fullmatch, list_id_spellings(word)))
    ids = list(events.filter(public_id__in=spellings).values_list("pk", flat=True))
    return [*ids, *events.filter(replay_of__in=ids).values_list("pk", flat=True)] if ids else []


def _find_recent(actor: Actor, words: Sequence[str]) -> tuple[list[int], bool]:
    """Return the newest events that may match, and whether there are older events that were not read.

    As in the indexes, a word with a digit must occur whole, so that "12" does not find 4120.
    """
    order = ("-pk",) if actor.scope == "platform" else ("-occurred_at", "-pk")
    newest = visible_events(actor).order_by(*order).values_list("pk", "subject", "owner_id", "type")
    rows = list(newest[: RECENT_EVENTS + 1])
    has_older = len(rows) > RECENT_EVENTS
    numbers = [word.lower() for word in words if has_digit(word)]
    if not numbers:
        return [pk for pk, *_ in rows], has_older
    texts = {pk: f"{subject} {owner_id} {name}".lower() for pk, subject, owner_id, name in rows}
    # Compiling a pattern is slow, and most searches have no recent match.
    if ids := [pk for number in numbers for pk, text in texts.items() if number in text]:
        pattern = compile_whole_words(numbers)
        ids = [pk for pk in ids if pattern.search(texts[pk])]
    return ids, has_older


def match_words(words: Sequence[str], tenants: Mapping[str, Sequence[str]] | None = None) -> Q:
    """Return the condition that each word matches one of an event's fields. See `search_events()`."""
    condition = Q()
    for word in words:
        in_any_field = _match_subject(word.strip("*") or word) | _match_type(word)
        if EVENT_ID.fullmatch(word) and is_long_prefix(word):
            in_any_field |= Q(public_id__startswith=normalize_id(word))
        if tenants and tenants.get(word):
            in_any_field |= Q(tenant_id__in=tenants[word])
        condition &= in_any_field
    return condition


def _match_subject(word: str) -> Q:
    """Return the condition that the subject or the owner, written as `kind/ID`, contains the word."""
    if "/" in word:
        owner = Concat("owner_kind", Value("/"), "owner_id", output_field=TextField())
        return Q(subject__icontains=word) | Q(IContains(owner, word), owner_id__isnull=False)
    # An owner of the kind SUBJECT_KIND has a hash as its ID, which could contain any number.
    in_owner_id = Q(owner_id__icontains=word, owner_kind__gt=SUBJECT_KIND)
    return Q(subject__icontains=word) | in_owner_id | Q(owner_kind__icontains=word)


def _match_type(word: str) -> Q:
    """Match part of an event type, a pattern such as `order.*`, or a comma-separated list of them."""
    condition = Q()
    for name in filter(None, word.split(",")):
        is_prefix = name.endswith("*") and not name.startswith("*")
        condition |= Q(type__istartswith=name[:-1]) if is_prefix else Q(type__icontains=name.strip("*"))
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


def _match_keys(
    events: QuerySet[Event], words: Sequence[str], condition: Q, other_ids: Sequence[int]
) -> EventMatches:
    """Look up words in the subject, owner and ID indexes, and return the events that also meet `condition`.

    Whole numbers take precedence over prefixes, so "order 12" finds order 123 only if there is no order 12.
    If the indexes have a match, the events in `other_ids` are also tested. Otherwise, the result is a scan.

    If any words contain a digit, only those words are looked up. A lookup is called common if it has more
    than MAX_INDEX_MATCHES matches, and rare otherwise.
    """
    words_with_digits = [word for word in words if has_digit(word)]
    for range_end in (_WORD_END, _LAST_CHARACTER) if words_with_digits else (_LAST_CHARACTER,):
        ids: list[int] = []
        common_condition = Q()
        for in_range, ordering in _build_lookups(words_with_digits or words, range_end):
            rows = events.filter(in_range).order_by(*ordering).values_list("pk", flat=True)
            found = list(rows[: MAX_INDEX_MATCHES + 1])
            if len(found) > MAX_INDEX_MATCHES:
                common_condition |= in_range
            else:
                ids += found
        matching = []
        if ids:
            rows = events.filter(InArray(F("pk"), [*ids, *other_ids]), condition).values_list("pk", flat=True)
            matching = list(rows)
        # Every word must match, so the matches of one rare word are the whole result. The exception is a
        # single word that is rare in one column and common in the other.
        has_rare_match = not set(ids).isdisjoint(matching)
        if has_rare_match and (not common_condition or len(words_with_digits or words) > 1):
            return _build_matches(events, matching)
        if common_condition:
            candidates = events.filter(common_condition | Q(pk__in=[*matching, *other_ids]))
            is_prefix = bool(words_with_digits) and range_end == _LAST_CHARACTER
            return EventMatches(
                candidates.filter(condition), candidates=candidates, is_partial_text=is_prefix
            )
    # Event types, labels such as "order" and the middle of a subject are not indexed, so they need a scan.
    return EventMatches(events.filter(condition), is_partial_text=not any(map(_EVENT_TYPE.match, words)))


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
        if end == _LAST_CHARACTER and len(words) == 1 and EVENT_ID.fullmatch(word) and is_long_prefix(word):
            yield Q(public_id__startswith=word), []


def _build_matches(events: QuerySet[Event], ids: Sequence[int]) -> EventMatches:
    return EventMatches(events.filter(InArray(F("pk"), ids)), ids)
