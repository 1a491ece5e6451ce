"""Poll the database for new events and due endpoints.

An endpoint's poll time is the `next_at` column of its state row. See `pipeline.scheduling.poll_times`.
"""

import logging
import math
from dataclasses import dataclass, field
from datetime import datetime, timedelta

from django.db import DatabaseError, InterfaceError, connections

from ..conf import current
from ..db import transactions
from ..db.dialect import get_dialect
from ..db.recovery import Recovery
from ..db.transactions import fetch_rows
from ..pipeline.fan_out.entries import HAS_PENDING_SQL, has_pending_entries
from ..pipeline.fan_out.errors import postponed_tenants
from ..pipeline.fan_out.write import PENDING_OPERATIONAL_SQL
from ..pipeline.scheduling.deferred_polls import HAS_DEFERRED_POLLS_SQL
from ..pipeline.scheduling.scheduler_state import get_scheduler_state
from ..pipeline.scheduling.states import EPOCH

logger = logging.getLogger("webhooks_app.pipeline")

# A transaction can commit a poll time that is already in the past, so queries look back by this margin.
COMMIT_MARGIN = timedelta(seconds=1)
# An endpoint that is due within this time is not idle. It may only be waiting for its rate limit.
DUE_SOON = timedelta(seconds=2)


@dataclass(slots=True)
class PollResult:
    """The result of a poll.

    Attributes:
        now: the database time of the poll.
        next_at: the earliest poll time of any endpoint.
        outboxes: the outbox databases with pending events. None stands for operational events and deferred
            polls.
    """

    now: datetime
    next_at: datetime | None
    outboxes: list[str | None] = field(default_factory=list)

    @property
    def seconds_until_due(self) -> float:
        """The time until an endpoint is due. It is zero or negative if one is due now."""
        return math.inf if self.next_at is None else (self.next_at - self.now).total_seconds()

    @property
    def is_idle(self) -> bool:
        """Whether no event is pending and no endpoint is due soon."""
        return not self.outboxes and self.seconds_until_due > DUE_SOON.total_seconds()

    @property
    def since(self) -> datetime:
        """A lower bound for all poll times, except those that a slow transaction commits late.

        Queries start their index scan at this time. They then skip the dead index entries that PostgreSQL
        cannot remove while a long-running transaction is open.
        """
        return min(self.next_at or self.now, self.now) - COMMIT_MARGIN


def poll_database(
    delivery_alias: str, since: datetime = EPOCH, outages: dict[str, Recovery] | None = None
) -> PollResult:
    """Query the outbox databases for pending events, and find the earliest poll time at or after `since`.

    `outages` tracks the unavailable outboxes between polls, so that reconnecting does not delay other work.
    """
    outages = {} if outages is None else outages
    outboxes = current().OUTBOX_DATABASES
    pending_sql = HAS_PENDING_SQL if delivery_alias in outboxes else "FALSE"
    if bookmark := get_scheduler_state().renew_bookmark(delivery_alias):
        since = max(since, bookmark.poll_times_since)
        pending_sql = (
            "TRUE" if delivery_alias in outboxes and has_pending_entries(delivery_alias) else "FALSE"
        )
    dialect = get_dialect(connections[delivery_alias])
    [(has_pending, has_operational, next_at, database_time)] = fetch_rows(
        delivery_alias,
        f"""
        SELECT
            {pending_sql},
            EXISTS (SELECT 1 FROM webhooks_app_event WHERE {PENDING_OPERATIONAL_SQL})
                OR {HAS_DEFERRED_POLLS_SQL},
            (SELECT min(next_at) FROM webhooks_app_endpointstate WHERE next_at >= %(since)s),
            {dialect.now_sql}
        """,
        {"since": since},
    )
    result = PollResult(transactions.parse_db_time(database_time), dialect.parse_datetime(next_at))
    if has_pending and (postponed := postponed_tenants()):
        has_pending = has_pending_entries(delivery_alias, postponed)
    result.outboxes += [delivery_alias] if has_pending else []
    result.outboxes += [
        outbox for outbox in outboxes if outbox != delivery_alias and _poll_outbox(outbox, outages)
    ]
    result.outboxes += [None] if has_operational else []
    return result


def _poll_outbox(outbox_alias: str, outages: dict[str, Recovery]) -> bool:
    if outbox_alias in outages and not outages[outbox_alias].check():
        return False
    outages.pop(outbox_alias, None)
    try:
        get_scheduler_state().renew_bookmark(outbox_alias)
        return has_pending_entries(outbox_alias, postponed_tenants())
    except (DatabaseError, InterfaceError) as error:
        logger.warning("Outbox database %s is unavailable: %s", outbox_alias, type(error).__name__)
        connections[outbox_alias].close()
        outages[outbox_alias] = Recovery(outbox_alias, lambda: has_pending_entries(outbox_alias, ()))
        return False
