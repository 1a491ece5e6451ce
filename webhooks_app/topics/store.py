"""Store the events, rejected records and offsets of a batch together.

A rejected record is one that cannot become an event. It is stored as a `RefusedRecord`, with the reason.
"""

import hashlib
import logging
from collections.abc import Collection, Mapping, Sequence
from datetime import datetime
from functools import partial
from typing import Final

from django.db import DatabaseError, DataError, IntegrityError, transaction

from ..core.ids import parse_id
from ..core.text.untrusted import escape_unprintable
from ..core.validation import InvalidValue
from ..db.drivers import sqlstate
from ..db.transactions import atomic_with_client_timeouts, db_now, open_cursor
from ..events import record_drafts
from ..exceptions import InvalidEvent
from ..models import RefusedRecord, TopicSubscription
from ..pipeline.statistics.totals import REJECTED_RECORDS, add_to_total
from .base import STALLED, STORAGE_ERRORS, TARGET_TRANSACTION_BYTES, Record
from .claims import CLAIM_DURATION, ClaimLostError, filter_claimed
from .events import TopicEvent, build_drafts, convert_record

logger = logging.getLogger("webhooks_app.topics")

# The number of rejected records that are kept per subscription. The oldest rejected records are deleted
# first.
MAX_REJECTED_RECORDS: Final = 1_000
MAX_STORED_BODY_BYTES: Final = 65_536
MAX_ID_LENGTH: Final = 256
_UPDATED_FIELDS: Final = ("positions", "events", "refused", "repeats", "last_event_at", "next_at", "error")
# The reason why each record was rejected, by the record's index in the batch.
Reasons = dict[int, str]


def store_records(alias: str, subscription: TopicSubscription, records: Sequence[Record]) -> list[int]:
    """Store each record once and in order, and return the indexes of those that were rejected.

    Raises:
        ClaimLostError: The claim was lost, and the transaction wrote nothing.
        DatabaseError: The error is not caused by a record. The caller should try again.
    """
    if sum(len(record.body) for record in records[:-1]) >= TARGET_TRANSACTION_BYTES:
        return _store_halves(alias, subscription, records)
    try:
        return _write_batch(alias, subscription, records)
    except DatabaseError as error:
        if not _is_caused_by_data(error):
            raise
        if len(records) > 1:
            # Storing records individually could exceed the broker's timeout.
            return _store_halves(alias, subscription, records)
        # Log only the exception type, because the message can contain the record's data.
        logger.error(
            "The database rejected a record of subscription %s: %s", subscription, type(error).__name__
        )
        return _write_batch(alias, subscription, records, {0: "was rejected by the database"})


def _store_halves(alias: str, subscription: TopicSubscription, records: Sequence[Record]) -> list[int]:
    middle = len(records) // 2
    rejected = store_records(alias, subscription, records[:middle])
    return rejected + [middle + index for index in store_records(alias, subscription, records[middle:])]


def _is_caused_by_data(error: DatabaseError) -> bool:
    """Return whether a record's data caused the error, so that a retry cannot succeed.

    PostgreSQL's SQLSTATE class 54 covers size limits, and P0001 is an exception that a trigger has raised.
    """
    return isinstance(error, DataError | IntegrityError) or (sqlstate(error) or "").startswith(
        ("54", "P0001")
    )


def _write_batch(
    alias: str, subscription: TopicSubscription, records: Sequence[Record], reasons: Reasons | None = None
) -> list[int]:
    rejected = dict(reasons or {})
    events: dict[int, TopicEvent] = {}
    for index, record in enumerate(records):
        if index not in rejected and not record.is_skipped:
            try:
                events[index] = convert_record(subscription, record)
            except InvalidValue as error:
                rejected[index] = str(error)
            except Exception as error:
                logger.exception("Could not convert a record of subscription %s.", subscription)
                rejected[index] = (
                    f"could not be converted because of an internal error ({type(error).__name__})"
                )
    with atomic_with_client_timeouts(alias):
        with open_cursor(alias) as tx:
            if timeouts_sql := tx.dialect.timeouts_sql(durable=True):
                tx.execute(timeouts_sql)
        row = filter_claimed(alias, subscription).select_for_update(no_key=True).first()
        if row is None:
            raise ClaimLostError
        for index in _find_records_sent_by_project(alias, records):
            events.pop(index, None)
        created_count = _emit_valid_events(alias, events, rejected)
        now = db_now(alias)
        _store_rejected(
            alias, row, [(records[index], reason) for index, reason in sorted(rejected.items())], now
        )
        row.positions.update({record.partition: record.offset for record in records if record.offset})
        # These fields count the records that became events, were rejected, or were skipped as duplicates.
        row.events += created_count
        row.refused += len(rejected)
        skipped_count = sum(record.is_skipped for record in records)
        row.repeats += len(records) - created_count - len(rejected) - skipped_count
        row.last_event_at = now if created_count else row.last_event_at
        row.next_at = now + CLAIM_DURATION
        # This batch shows only that storing works again. An error from the broker is kept, because it can
        # still affect other records, such as those of a partition without a leader.
        if row.error in (*STORAGE_ERRORS, STALLED):
            row.error = ""
        row.save(using=alias, update_fields=_UPDATED_FIELDS)
    return sorted(rejected)


def _find_records_sent_by_project(alias: str, records: Sequence[Record]) -> Collection[int]:
    """Return the indexes of records that this project sent. Emitting them again would create a loop."""
    sent_event_ids = {
        index: record.sent_as for index, record in enumerate(records) if parse_id("evt", record.sent_as)
    }
    if not sent_event_ids:
        return ()
    with open_cursor(alias) as tx:  # The ORM is slow with hundreds of parameters.
        query = "SELECT public_id FROM webhooks_app_event WHERE public_id IN %(ids)s"
        own_ids = {event_id for (event_id,) in tx.query(query, {"ids": set(sent_event_ids.values())})}
    return [index for index, event_id in sent_event_ids.items() if event_id in own_ids]


def _emit_valid_events(alias: str, events: Mapping[int, TopicEvent], rejected: Reasons) -> int:
    """Emit the events in order, add invalid ones to `rejected`, and return the number of new events."""
    indexes, created_count = list(events), 0
    while indexes:
        try:
            return created_count + _emit_batch(alias, events, indexes)
        except InvalidEvent as error:
            position_text, _, path = error.path.lstrip("/").partition("/")
            invalid_position = int(position_text)
            rejected[indexes[invalid_position]] = f"{path}: {error.message}"
        # Emit the events before the invalid event. Validation runs in stages over the whole batch, so one of
        # those events can still turn out to be invalid.
        created_count += _emit_valid_events(
            alias, {index: events[index] for index in indexes[:invalid_position]}, rejected
        )
        indexes = indexes[invalid_position + 1 :]
    return created_count


def _emit_batch(alias: str, events: Mapping[int, TopicEvent], indexes: Sequence[int]) -> int:
    drafts = build_drafts(alias, [events[index] for index in indexes])
    return sum(event.created for event in record_drafts(drafts, alias))


def _store_rejected(
    alias: str, row: TopicSubscription, rejected: Sequence[tuple[Record, str]], now: datetime
) -> None:
    if not rejected:
        return
    rows = RefusedRecord.objects.using(alias)
    new_rows = [
        RefusedRecord(
            subscription=row,
            record_id=_get_storage_id(record),
            reason=escape_unprintable(reason)[:200],
            body=record.body[:MAX_STORED_BODY_BYTES],
            size=len(record.body),
            refused_at=now,
        )
        for record, reason in rejected
    ]
    rows.bulk_create(new_rows, ignore_conflicts=True)
    with open_cursor(alias) as tx:
        add_to_total(tx, REJECTED_RECORDS, len(rejected))
    message = "Subscription %s rejected %d records. The admin shows the reasons."
    transaction.on_commit(partial(logger.warning, message, row, len(rejected)), using=alias)
    ids_newest_first = rows.filter(subscription=row).order_by("-pk").values_list("pk", flat=True)
    if first_excess_id := list(ids_newest_first[MAX_REJECTED_RECORDS : MAX_REJECTED_RECORDS + 1]):
        rows.filter(subscription=row, pk__lte=first_excess_id[0]).delete()


def _get_storage_id(record: Record) -> str:
    text = escape_unprintable(record.id)
    return (
        text
        if len(text) <= MAX_ID_LENGTH
        else hashlib.sha256(record.id.encode(errors="surrogatepass")).hexdigest()
    )
