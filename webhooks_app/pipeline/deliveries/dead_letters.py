"""Forward the event of a failed delivery to the endpoint's dead-letter endpoint, as an ordinary delivery.

The new delivery is called a dead letter, and the endpoint that receives it is the target. A dead letter is
written in the transaction that finishes the failed delivery, so it cannot be lost. A dead letter that fails
is not forwarded again.
"""

from collections.abc import Sequence
from dataclasses import replace
from datetime import datetime
from json import dumps, loads
from typing import Final, NamedTuple

from ...core.ids import system_event_id
from ...db.transactions import Tx
from ...models import Delivery, Event
from ...models.delivery import INITIAL_COLUMNS, INITIAL_VALUES, RETRY
from ..events.copies import build_copy, insert_copies
from ..scheduling.poll_times import mark_endpoints_due
from ..work import FailedDelivery

# Deliveries with these errors are not forwarded, because the payload is gone or the endpoint was deleted.
_EXCLUDED_ERRORS: Final = frozenset({"event_unavailable", "endpoint_deleted"})

_READ_TARGETS: Final = """
    SELECT e.id, e.public_id, t.id
    FROM webhooks_app_endpoint e
    JOIN webhooks_app_endpoint t
        ON t.public_id = LOOKUP(e.dead_letter_to)
        AND t.deleted_at IS NULL
    WHERE e.id IN %(ids)s
"""

_LETTER_TYPES: Final = {"target": "bigint", "event": "bigint", "failed": "bigint", "attributes": "text"}
# The target has the same owner as the endpoint that failed, so it needs the same `turn`.
_INSERT_DEAD_LETTERS: Final = f"""
    INSERT INTO webhooks_app_delivery (
        endpoint_id,
        event_id,
        position,
        priority,
        turn,
        occurred_at,
        due_at,
        started_at,
        dead_letter,
        delayed_until,
        {INITIAL_COLUMNS}
    )
    SELECT
        v.target AS endpoint_id,
        v.event AS event_id,
        0 AS position,
        {RETRY} AS priority,
        d.turn,
        d.occurred_at,
        %(now)s AS due_at,
        %(now)s AS started_at,
        v.attributes AS dead_letter,
        CASE WHEN d.debounce_key IS NULL THEN d.delayed_until END AS delayed_until,
        {INITIAL_VALUES}
    FROM %(letters)s
    JOIN webhooks_app_delivery d ON d.id = LOOKUP(v.failed)
    WHERE d.dead_letter IS NULL
        AND d.id IN %(ids)s
    ORDER BY v.target, v.event, v.failed
    ON CONFLICT (endpoint_id, event_id) DO NOTHING
    RETURNING endpoint_id, event_id, dead_letter
"""


class _Letter(NamedTuple):
    target_id: int
    event_id: int
    failed_delivery_id: int
    attributes: str


def write_dead_letters(tx: Tx, failed: Sequence[FailedDelivery], now: datetime) -> set[int]:
    """Create dead-letter deliveries and return the IDs of their targets.

    If an event failed at several endpoints with the same target, the target gets one dead letter per
    endpoint. The target gets no dead letter if it has an ordinary delivery of the event.
    """
    forwarded = [each for each in failed if each.error not in _EXCLUDED_ERRORS]
    if not forwarded:
        return set()
    tx.execute(_READ_TARGETS, {"ids": {delivery.endpoint_id for delivery in forwarded}})
    targets = {endpoint_id: (public_id, target_id) for endpoint_id, public_id, target_id in tx.fetchall()}
    letters = []
    for each in forwarded:
        if each.endpoint_id in targets:
            public_id, target_id = targets[each.endpoint_id]
            extensions = {
                "webhookid": public_id,
                "webhookerror": each.error or each.state,
                "webhookattempts": each.attempts,
            }
            letters.append(_Letter(target_id, each.event_id, each.delivery_id, dumps(extensions)))
    if not letters:
        return set()
    target_ids = {letter.target_id for letter in letters}
    mark_endpoints_due(replace(tx, skip_locked=True), target_ids, now)
    skipped = _insert_letters(tx, letters, now)
    if skipped and (copies := _copy_events(tx, skipped, now)):
        _insert_letters(tx, copies, now)
    return target_ids


def _insert_letters(tx: Tx, letters: Sequence[_Letter], now: datetime) -> list[_Letter]:
    """Insert the deliveries, and return the letters that were skipped."""
    values = tx.dialect.values_table(_LETTER_TYPES, letters)
    tx.execute(
        _INSERT_DEAD_LETTERS,
        {"now": now, "letters": values, "ids": [letter.failed_delivery_id for letter in letters]},
    )
    inserted = set(tx.fetchall())
    return [each for each in letters if (each.target_id, each.event_id, each.attributes) not in inserted]


def _copy_events(tx: Tx, letters: Sequence[_Letter], now: datetime) -> list[_Letter]:
    """Copy an event if the target already has a dead letter for that event from another endpoint.

    Return the affected letters, each with the ID of its copy. The copy is needed because a target can have
    only one delivery per event, and its receiver would discard a second request with the same event ID. The
    ID of a copy is deterministic, so a delivery that fails again does not create another letter.
    """
    stored = Delivery.objects.filter(
        event_id__in={letter.event_id for letter in letters}, dead_letter__isnull=False
    )
    sources = {(row.endpoint_id, row.event_id): _get_source(str(row.dead_letter)) for row in stored}
    letter_delivery_ids = {row.pk for row in stored}
    rows = Event.objects.defer("body")
    events = rows.in_bulk({event_id for _, event_id in sources})
    events |= rows.in_bulk({event.replay_of for event in events.values() if event.replay_of})
    copies: dict[_Letter, Event] = {}
    for letter in letters:
        source, event = _get_source(letter.attributes), events.get(letter.event_id)
        has_conflict = sources.get((letter.target_id, letter.event_id), source) != source
        if event is None or not has_conflict or letter.failed_delivery_id in letter_delivery_ids:
            continue
        if original := events.get(event.replay_of or event.pk):
            public_id = system_event_id(at=event.recorded_at, seed=f"dead letter {source} {event.public_id}")
            copies[letter] = build_copy(original, public_id, now)
    insert_copies(tx, list(copies.values()))
    saved = rows.in_bulk([copy.public_id for copy in copies.values()], field_name="public_id")
    return [letter._replace(event_id=saved[copy.public_id].pk) for letter, copy in copies.items()]


def _get_source(attributes: str) -> str:
    """Return the public ID of the endpoint at which a dead letter's event failed."""
    return str(loads(attributes)["webhookid"])
