"""Writing what was read: events, refused records and the position, all in one transaction."""

import hashlib
import logging
from collections.abc import Collection, Mapping, Sequence
from datetime import datetime
from typing import Any, Final

from django.db import DatabaseError, DataError, IntegrityError, transaction

from ..core.faults import Fault
from ..core.ids import parse_id, topic_event_id
from ..core.strict_json import loads
from ..core.untrusted import printable
from ..db.drivers import sqlstate
from ..db.transactions import db_now, reading
from ..events import emit_many
from ..exceptions import InvalidEvent
from ..models import Event, OutboxEntry, RefusedRecord, TopicSubscription
from .base import IN_USE, Record
from .claims import CLAIM, ClaimLostError, held
from .events import arguments_of

logger = logging.getLogger("webhooks_app.topics")

# Of each subscription the newest are kept.
MOST_REFUSED: Final = 1_000
MOST_BODY: Final = 65_536
MAX_ID: Final = 256
_WRITTEN: Final = ("positions", "events", "refused", "repeats", "last_event_at", "next_at", "error")
Reasons = dict[int, str]


def store(alias: str, subscription: TopicSubscription, records: Sequence[Record]) -> None:
    """Write each record once, in its order, as an event or as refused.

    Raises:
        ClaimLostError: nothing was written.
        DatabaseError: The error is not caused by a record. The caller should try again.
    """
    try:
        _write(alias, subscription, records)
    except DatabaseError as error:
        if not _is_caused_by_data(error):
            raise
        if len(records) > 1:
            # A broker does not wait for long; one by one they would take it.
            middle = len(records) // 2
            store(alias, subscription, records[:middle])
            store(alias, subscription, records[middle:])
            return
        # The type alone: the database's own words may hold what the record says.
        logger.error("the database refuses a record of %s: %s", subscription, type(error).__name__)
        _write(alias, subscription, records, {0: "the database refuses it"})


def _is_caused_by_data(error: DatabaseError) -> bool:
    """Return whether a retry cannot succeed. Class 54 covers size limits, and P0001 is raised by triggers."""
    return isinstance(error, DataError | IntegrityError) or (sqlstate(error) or "").startswith(
        ("54", "P0001")
    )


def _write(
    alias: str, subscription: TopicSubscription, records: Sequence[Record], reasons: Reasons | None = None
) -> None:
    refused = dict(reasons or {})
    events: dict[int, dict[str, Any]] = {}
    for place, record in enumerate(records):
        if place not in refused:
            try:
                events[place] = arguments_of(subscription, record)
            except Fault as fault:
                refused[place] = str(fault)
            except Exception as error:
                logger.exception("Could not convert a record of subscription %s.", subscription)
                refused[place] = (
                    f"could not be converted because of an internal error ({type(error).__name__})"
                )
    for place in _stored_before_upgrade(alias, subscription, records, events):
        del events[place]
    with transaction.atomic(using=alias):
        with reading(alias) as tx:
            if limits := tx.dialect.limits(durable=True):
                tx.execute(limits)
        row = held(alias, subscription).select_for_update(no_key=True).first()
        if row is None:
            raise ClaimLostError
        for place in _own(alias, records):
            events.pop(place, None)
        created = _emit(alias, events, refused)
        now = db_now(alias)
        _keep_refused(
            alias, row, [(records[place], reason) for place, reason in sorted(refused.items())], now
        )
        row.positions.update({record.partition: record.offset for record in records if record.offset})
        row.events += created
        row.refused += len(refused)
        row.repeats += len(records) - created - len(refused)
        row.last_event_at = now if created else row.last_event_at
        row.next_at, row.error = now + CLAIM, IN_USE if row.error == IN_USE else ""
        row.save(using=alias, update_fields=_WRITTEN)


def _stored_before_upgrade(
    alias: str,
    subscription: TopicSubscription,
    records: Sequence[Record],
    events: Mapping[int, dict[str, Any]],
) -> list[int]:
    """Return the indexes of the records that version 0.2.0 stored under another ID but with the same data."""
    ids = {
        index: topic_event_id(subscription.public_id, "", records[index].previous_id)
        for index in events
        if records[index].previous_id
    }
    entries = OutboxEntry.objects.using(alias).filter(event_id__in=set(ids.values()))
    bodies = entries.values_list("event_id", "body")
    data = {event_id: loads(bytes(body)).get("data") for event_id, body in bodies if body}
    return [index for index, key in ids.items() if key in data and data[key] == events[index]["data"]]


def _own(alias: str, records: Sequence[Record]) -> Collection[int]:
    """Return the places of events of ours that have come back: sent on again they would go round for ever."""
    sent = {place: each.sent_as for place, each in enumerate(records) if parse_id("evt", each.sent_as)}
    if not sent:
        return ()
    known = Event.objects.using(alias).filter(public_id__in=set(sent.values()))
    ours = set(known.values_list("public_id", flat=True))
    return [place for place, event_id in sent.items() if event_id in ours]


def _emit(alias: str, events: Mapping[int, dict[str, Any]], refused: Reasons) -> int:
    """Emit the events in their order, and note those that are refused; return how many are new."""
    places, created = list(events), 0
    while places:
        try:
            return created + _emitted(alias, events, places)
        except InvalidEvent as error:
            number, _, path = error.path.lstrip("/").partition("/")
            bad = int(number)
            refused[places[bad]] = f"{path}: {error.message}"
        # Some checks come after others, so one before it may be refused as well.
        created += _emit(alias, {place: events[place] for place in places[:bad]}, refused)
        places = places[bad + 1 :]
    return created


def _emitted(alias: str, events: Mapping[int, dict[str, Any]], places: Sequence[int]) -> int:
    return sum(each.created for each in emit_many([events[place] for place in places], using=alias))


def _keep_refused(
    alias: str, row: TopicSubscription, refused: Sequence[tuple[Record, str]], now: datetime
) -> None:
    if not refused:
        return
    rows = RefusedRecord.objects.using(alias)
    made = [
        RefusedRecord(
            subscription=row,
            record_id=_id_of(record),
            reason=printable(reason)[:200],
            body=record.body[:MOST_BODY],
            size=len(record.body),
            refused_at=now,
        )
        for record, reason in refused
    ]
    rows.bulk_create(made, ignore_conflicts=True)
    older = rows.filter(subscription=row).order_by("-pk").values_list("pk", flat=True)
    if last := list(older[MOST_REFUSED : MOST_REFUSED + 1]):
        rows.filter(subscription=row, pk__lte=last[0]).delete()


def _id_of(record: Record) -> str:
    text = printable(record.id)
    return (
        text if len(text) <= MAX_ID else hashlib.sha256(record.id.encode(errors="surrogatepass")).hexdigest()
    )
