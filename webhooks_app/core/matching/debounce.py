"""Debouncing: decide which of the deliveries about one subject are sent, and when.

The deliveries of an endpoint that have the same debounce key are called members. A member first waits, and is
then queued in an ordering group, so that the receiver gets the events of a subject from oldest to newest.

The model events of several rows can share a subject or a sequence owner. They are then sent in order, but an
event supersedes only those about its own row.
"""

import hashlib
import json
import re
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from typing import Any, Final

from ..validation import InvalidValue

MAX_SECONDS: Final = 3_600
# `max_seconds` defaults to this multiple of `quiet_seconds`.
DEFAULT_MAX_FACTOR: Final = 10
# An event does not wait if it would then have less time than this before it expires.
EXPIRY_MARGIN: Final = timedelta(seconds=5)
_WORD: Final = re.compile("[A-Z]?[a-z0-9]+|[A-Z0-9]+(?![a-z])")
_DELETION: Final = re.compile("(?:delet|remov|purg|eras)(?:e|ed|ion)|removal|erasure|destroy(?:ed)?")
_NOUN_ENDINGS: Final = ("ion", "al", "ure")
_CREATION: Final = re.compile("creat(?:e|ed|ion)")
# Words in the type of a deletion or a creation that do not name its object.
_QUALIFIER: Final = re.compile("hard|soft|permanently|was|completed|succeeded|v?[0-9]+")


def clean_debounce(value: object) -> dict[str, int] | None:
    """Validate an endpoint's `debounce` field and fill in its default, or raise InvalidValue."""
    if value is None:
        return None
    if not isinstance(value, Mapping):
        raise InvalidValue("debounce", 'must be {"quiet_seconds": integer, "max_seconds": integer} or null')
    for name in value:
        if name not in ("quiet_seconds", "max_seconds"):
            raise InvalidValue(f"debounce/{name}", "unknown field, expected quiet_seconds or max_seconds")
    if "quiet_seconds" not in value:
        raise InvalidValue("debounce/quiet_seconds", "is required")
    quiet_seconds = _check_seconds("quiet_seconds", value["quiet_seconds"], 1)
    max_seconds = value.get("max_seconds", min(MAX_SECONDS, DEFAULT_MAX_FACTOR * quiet_seconds))
    return {
        "quiet_seconds": quiet_seconds,
        "max_seconds": _check_seconds("max_seconds", max_seconds, quiet_seconds),
    }


def _check_seconds(name: str, value: object, minimum: int) -> int:
    if not isinstance(value, int) or isinstance(value, bool) or not minimum <= value <= MAX_SECONDS:
        raise InvalidValue(f"debounce/{name}", f"must be an integer from {minimum} to {MAX_SECONDS}")
    return value


def read_debounce(value: object) -> dict[str, int] | None:
    """Return a stored `debounce` value. An invalid value means that the endpoint does not debounce."""
    try:
        return clean_debounce(value)
    except InvalidValue:
        return None


def get_debounce_key(
    tenant_id: str | None, subject: str | None, owner_kind: str | None, owner_id: str | None
) -> str | None:
    """Return the key of the events about one subject, or None if the event has no subject or sequence owner.

    The key is a hash, so that a delivery does not keep the subject.
    """
    if subject is None and owner_id is None:
        return None
    # Receivers see "kind/id" as the subject of an event that has only an owner.
    return _hash([tenant_id, subject or f"{owner_kind}/{owner_id}"])


def get_row_key(database: str, table: str, pk: object) -> str:
    """Return the key that identifies the row of a model event. It is never sent to receivers."""
    return _hash([database, table, str(pk)])


def get_scope_key(scope: str, scope_id: str | None) -> str:
    """Return the value that replaces the row key in the events that a tenant or partner creates."""
    return _hash([scope, scope_id])


def get_actor_key(tenant_id: str | None, stored_context: str) -> str | None:
    """Return the key of the `actor` in an event's context, or None if it has none."""
    actor = json.loads(stored_context).get("actor")
    return None if actor is None else _hash([tenant_id, actor])


def infer_row_key(stored_key: str | None, event_type: str, model_event_types: Collection[str]) -> str | None:
    """Return the row key to compare. `stored_key` is None if the key was not recorded.

    Such an event counts as one from `emit()`, unless a connected model has its type. Its row is then unknown.
    """
    if stored_key is None and event_type not in model_event_types:
        return ""
    return stored_key


def _hash(parts: Sequence[str | None]) -> str:
    return hashlib.sha256(json.dumps(parts).encode()).hexdigest()[:32]


def get_quiet_end(
    quiet_seconds: int, recorded_at: datetime, expires_at: datetime | None, now: datetime
) -> datetime:
    """Return when a new delivery is due if no newer event follows. The wait starts at the emission."""
    # The clock of another outbox database can be ahead.
    end = max(now, min(recorded_at, now) + timedelta(seconds=quiet_seconds))
    return now if expires_at is not None and expires_at <= end + EXPIRY_MARGIN else end


@dataclass(frozen=True, slots=True, kw_only=True)
class Member:
    """A delivery with a debounce key that is pending or has succeeded.

    Attributes:
        row_key: The row of a model event, the tenant or partner that created the event, "" for any other
            event, or None if it is unknown which it is.
        actor_key: The actor that caused the event, or None.
        owner: The event's sequence owner, or None.
        event_number: The position of the event in the order of fan-out.
        started_at: For a waiting member, when the first of the events that it replaces began to wait.
        due_at: None if the member has finished, or is behind another one in its ordering group.
        is_waiting: The member is pending and not yet in an ordering group.
        is_queued: The member is pending and in an ordering group.
        was_delivered: A request has succeeded, even if the member has been replayed since.
        is_in_backlog: The member has not been tried yet, and its successor would have to queue behind the
            events of other subjects or rows.
        is_in_batch: The member belongs to a batch that must be retried unchanged.
    """

    id: int
    type: str
    row_key: str | None
    actor_key: str | None = None
    owner: tuple[str, str] | None
    sequence: int | None
    occurred_at: datetime
    event_number: int
    started_at: datetime
    due_at: datetime | None
    is_waiting: bool
    is_queued: bool
    was_delivered: bool
    is_in_backlog: bool
    is_in_batch: bool

    @property
    def object_key(self) -> str | int:
        """A value that two members share only if their events are certain to be about the same object."""
        return self.id if self.row_key is None else self.row_key


@dataclass(slots=True)
class Decision:
    """What happens to the members of one key.

    Attributes:
        superseded: The IDs of the members that are never sent.
        released: The due time of each member to queue now, oldest event first.
        waiting: The new `started_at` and `due_at` of each member that keeps waiting.
    """

    superseded: list[int] = field(default_factory=list)
    released: dict[int, datetime] = field(default_factory=dict)
    waiting: dict[int, tuple[datetime, datetime]] = field(default_factory=dict)


def decide_members(members: Sequence[Member], max_seconds: int, now: datetime) -> Decision:
    """Keep the newest waiting member of each object and type, and release those whose wait has ended.

    An older event is released early together with a newer one, so that it does not follow it. If the newer
    event has already been queued or delivered, the older one follows it unless it is obsolete.

    A superseded member always has a successor that is delivered, or else is reported as missed. If the newest
    member has an actor, the last one of another actor is kept too, because a receiver can ignore its own.
    """
    ordered = sorted(members, key=_get_age_key(members))
    decision = Decision(superseded=_select_obsolete(members))
    obsolete_ids = set(decision.superseded)
    waiting: dict[tuple[str | int, str], list[Member]] = {}
    queued: dict[tuple[str | int, str], list[Member]] = {}
    for member in ordered:
        kind = (member.object_key, member.type)
        if member.is_queued:
            queued.setdefault(kind, []).append(member)
        elif member.is_waiting and member.id not in obsolete_ids:
            waiting[kind] = [*waiting.pop(kind, ()), member]  # Sorted by their newest member.
    for kind, (*older, newest) in reversed(waiting.items()):
        kept = _find_other_actor(newest, [*queued.get(kind, ()), *older])
        decision.superseded += [member.id for member in older if member is not kept]
        started_at = min(member.started_at for member in (*older, newest))
        due_at = min(newest.due_at or now, started_at + timedelta(seconds=max_seconds))
        if kept is not None and kept.is_waiting:
            decision.waiting[kept.id] = (started_at, due_at)
        if due_at > now and not decision.released:
            decision.waiting[newest.id] = (started_at, due_at)
            continue
        replaced = [member for member in _select_replaced(queued.get(kind, ())) if member is not kept]
        decision.superseded += [member.id for member in replaced]
        # The member takes over the place of those that it replaces, or a backlog could starve a busy subject.
        due_times = [member.due_at for member in (newest, *replaced) if member.due_at]
        decision.released[newest.id] = min([now, *due_times])
    _release_in_order(decision, ordered)
    return decision


def _find_other_actor(newest: Member, earlier: Sequence[Member]) -> Member | None:
    """Return the last member that must be sent in case the receiver ignores the actor of `newest`."""
    if newest.actor_key is None:
        return None
    return next((member for member in reversed(earlier) if member.actor_key != newest.actor_key), None)


def _release_in_order(decision: Decision, ordered: Sequence[Member]) -> None:
    """Sort the released members from oldest to newest, and add the waiting ones that must precede them."""
    released = []
    due_at = None
    for member in reversed(ordered):
        due_at = decision.released.get(member.id, due_at)
        if due_at and (member.id in decision.released or decision.waiting.pop(member.id, None)):
            released.append((member.id, due_at))
    decision.released = dict(reversed(released))


def _select_obsolete(members: Sequence[Member]) -> list[int]:
    """Return the IDs of the waiting members that must not follow a queued or delivered member."""
    age_key = _get_age_key(members)
    newest_sent: dict[str | int, dict[str, Member]] = {}
    for member in sorted(members, key=age_key):
        if member.is_queued or member.was_delivered:
            newest_sent.setdefault(member.object_key, {})[member.type] = member
    return [
        member.id
        for member in members
        if member.is_waiting
        and any(
            age_key(sent) > age_key(member) and _is_obsolete(member.type, sent.type)
            for sent in newest_sent.get(member.object_key, {}).values()
        )
    ]


def _is_obsolete(older_type: str, newer_type: str) -> bool:
    """Return whether an event must not follow a newer event about its object."""
    if older_type == newer_type:
        return True
    if (deleted_name := _get_deleted_name(older_type)) is not None:
        return deleted_name == _get_created_name(newer_type)
    deleted_name = _get_deleted_name(newer_type)
    return deleted_name is not None and deleted_name <= set(_split_words(older_type))


def _get_deleted_name(event_type: str) -> set[str] | None:
    """Return the words that name the object of a deletion, or None if the type is not a deletion.

    In `order.deleted_by_admin` and `order.deleted.expired`, only the words before the verb name the object.
    In other forms, the later words count too, because `order.remove_item`, `order.removed_item` and
    `order.removed_from_list` leave the order in place. `order.deletion_requested` deletes nothing.
    """
    words = _split_words(event_type)
    last_words = {word for part in event_type.split(".") for word in _split_words(part)[-1:]}
    for index, word in enumerate(words):
        if _DELETION.fullmatch(word):
            before = set(words[:index])
            after = set(words[index + 1 :])
            if before and after and word.endswith(_NOUN_ENDINGS):
                return None
            may_have_object = "from" in after or (word not in last_words and words[index + 1] != "by")
            is_named_before = before and word.endswith("ed") and not may_have_object
            return before if is_named_before else before | (after - {"from"})
    return None


def _get_created_name(event_type: str) -> set[str] | None:
    """Return all other words of a type that contains a form of "create", or None for any other type."""
    words = set(_split_words(event_type))
    name = {word for word in words if not _CREATION.fullmatch(word)}
    return None if name == words else name


def _split_words(event_type: str) -> list[str]:
    words = map(str.lower, _WORD.findall(event_type))
    return [word for word in words if not _QUALIFIER.fullmatch(word)]


def _select_replaced(queued: Sequence[Member]) -> list[Member]:
    """Return those of the queued members that a newer event of their object and type supersedes.

    The first one in a backlog stays, or a busy subject would move to the end of the backlog again and again.
    """
    kept = next((member for member in queued if member.is_in_backlog), None)
    return [member for member in queued if member is not kept and not member.is_in_batch]


def _get_age_key(members: Sequence[Member]) -> Callable[[Member], tuple[Any, ...]]:
    """Return a sort key for the events. Sequence numbers are preferred, because clocks can differ.

    An event is sorted by its time, but never before an event of its owner that has a lower sequence number.
    """
    keys = {}
    latest: dict[tuple[str, str], tuple[datetime, int]] = {}
    for member in sorted(members, key=lambda member: (member.sequence or 0, member.event_number)):
        time = (member.occurred_at, member.event_number)
        if member.owner is not None:
            time = max(time, latest.get(member.owner, time))
            latest[member.owner] = time
        keys[member.id] = (time, member.sequence or 0, member.event_number)
    return lambda member: keys[member.id]
