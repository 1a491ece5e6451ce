"""The columns that a lease reads of a delivery, and their conversion to a `ClaimedDelivery`."""

from functools import cache
from typing import NamedTuple
from uuid import UUID

from ...db.dialect import Dialect
from ..scheduling.admission import EndpointSnapshot
from ..work import ClaimedDelivery

# The size of an event without `body_bytes` is known only if its outbox is in this database.
# `IS TRUE` and the ordering keep a plan for tiny tables on the primary keys.
# `LOOKUP()` is not SQL. See `Dialect.bind()`.
# No alias may be named `due_at`, because `ORDER BY due_at` would then sort by it instead of using the index.
_COLUMNS = """
    id,
    endpoint_id,
    event_id,
    attempts,
    step,
    deferrals,
    lapses,
    {occurred} AS occurred,
    {created} AS created,
    {started} AS started,
    {expires} AS expires,
    lease_token IS NOT NULL AS has_lease_token,
    lane,
    priority,
    {due} AS due,
    dead_letter,
    batch,
    {delayed_until} AS delayed_until,
    max_offer_size,
    (
        SELECT COALESCE(
            e.body_bytes,
            (
                SELECT {envelope_size}
                FROM webhooks_app_outboxentry o
                WHERE o.id = LOOKUP(e.outbox_id)
                    AND (o.event_id = e.public_id) IS TRUE
            )
        )
        FROM webhooks_app_event e
        WHERE e.id = LOOKUP(event_id)
        ORDER BY e.id
    ) AS body_bytes
"""


class DeliveryRow(NamedTuple):
    """A row of `_COLUMNS`, with Unix timestamps. `due` is NULL in descheduled and finished rows."""

    id: int
    endpoint_id: int
    event_id: int
    attempts: int
    step: int
    deferrals: int
    lapses: int
    occurred: float
    created: float
    started: float
    expires: float | None
    has_lease_token: bool
    lane: str | None
    priority: int
    due: float
    dead_letter: str | None
    batch: UUID | str | None
    delayed_until: float | None
    max_offer_size: int | None
    body_bytes: int | None


@cache
def get_columns_sql(dialect: Dialect) -> str:
    """Return the SQL column list for a `DeliveryRow`."""
    return _COLUMNS.format(
        occurred=dialect.epoch_sql("occurred_at"),
        created=dialect.epoch_sql("created_at"),
        started=dialect.epoch_sql("COALESCE(started_at, created_at)"),
        expires=dialect.epoch_sql("expires_at"),
        due=dialect.epoch_sql("due_at"),
        delayed_until=dialect.epoch_sql("delayed_until"),
        envelope_size=dialect.envelope_size_sql("o.body"),
    )


def build_delivery(row: DeliveryRow, endpoint: EndpointSnapshot) -> ClaimedDelivery:
    """Return the delivery as a lease of this endpoint would claim it."""
    return ClaimedDelivery(
        id=row.id,
        endpoint_id=row.endpoint_id,
        event_id=row.event_id,
        attempts=row.attempts,
        step=row.step,
        deferrals=row.deferrals,
        # `lapses` counts expired leases. If the row still has a lease token, its previous lease expired.
        lapses=row.lapses + bool(row.has_lease_token),
        occurred=row.occurred,
        created=row.created,
        started=row.started,
        expires=row.expires,
        generation=endpoint.state.generation,
        priority=row.priority,
        lane=row.lane,
        held=endpoint.get_paused_or_suspended_seconds(row.started),
        due=row.due,
        dead_letter=row.dead_letter,
        batch=row.batch,
        delayed_until=row.delayed_until,
        max_offer_size=row.max_offer_size,
        size=row.body_bytes or 0,
    )
