"""The state that the scheduler keeps in memory between transactions.

Each worker owns a `SchedulerState` and activates it in its thread. The pipeline steps find it with
`get_scheduler_state()`, in the same way as Django finds the thread's database connection.
"""

from collections.abc import Collection, Iterable
from contextvars import ContextVar
from dataclasses import dataclass, field, replace
from datetime import datetime

from django.core.signals import setting_changed

from ...db.transactions import Tx
from ..statistics.groups import GroupLimiter
from .admission import EndpointOwner
from .backoff import Backoff
from .bookmarks import Bookmark, Bookmarks

FAILED_FAN_OUT_DELAY_SECONDS = 5.0


class Backoffs:
    """The tenants or endpoint owners that each step postpones after an error."""

    def __init__(self) -> None:
        self.fan_out = Backoff[str | None]("fan-out", min_delay=FAILED_FAN_OUT_DELAY_SECONDS)
        self.partner_lookups = Backoff[str]("fan-out")
        self.operational_events = Backoff[str]("the fan-out of operational events")
        self.claims = Backoff[EndpointOwner]("the claiming of deliveries")
        self.payloads = Backoff[str | None]("the loading of payloads")


@dataclass(slots=True, eq=False)
class SchedulerState:
    """A worker's round-robin cursors, backoffs and caches.

    The values only improve fairness or save queries, so it is safe to lose them in a restart.

    Attributes:
        outbox_cursors: Maps each outbox database to the tenant after which the next fan-out batch starts.
        tenant_cursors: Maps (endpoint ID, priority) to the last tenant that was served. The tenant is
            identified by the integer that `Delivery.turn` stores for it.
        local_tokens: Maps the key of a rate limit that all workers share to the tokens that this worker can
            still use without a database query, and the time when those tokens were counted.
        secret_used_at: Maps (public endpoint ID, revision) to the time when the worker last recorded a use of
            that endpoint's secrets.
        locked_endpoint_ids: The endpoints whose state rows another transaction has kept locked beyond the
            lock timeout. The worker waits for them again only to record a lease that is half over.
        bookmarks: Where the work is in each database that has many dead rows.
        next_repair_at: The monotonic time before which a sweep among dead rows does not search for repairs.
        backoffs: The tenants and endpoint owners whose work is postponed after an error.
        statistic_group_limiter: Limits the number of distinct statistics rows that the worker writes.
    """

    outbox_cursors: dict[str, str | None] = field(default_factory=dict)
    tenant_cursors: dict[tuple[int, int], int] = field(default_factory=dict)
    local_tokens: dict[str, tuple[float, datetime]] = field(default_factory=dict)
    secret_used_at: dict[tuple[str, int], datetime] = field(default_factory=dict)
    locked_endpoint_ids: set[int] = field(default_factory=set)
    bookmarks: Bookmarks = field(default_factory=Bookmarks)
    next_repair_at: float = 0.0
    backoffs: Backoffs = field(default_factory=Backoffs)
    statistic_group_limiter: GroupLimiter = field(default_factory=GroupLimiter)

    def activate(self) -> None:
        """Use this state for all pipeline steps that the calling thread runs."""
        _active.set(self)

    def renew_bookmark(self, alias: str) -> Bookmark | None:
        """Renew the database's bookmark if that is due, and return it. Only a worker has bookmarks."""
        if self is not inline_state:
            self.bookmarks.renew(alias)
        return self.bookmarks.get(alias)

    def has_many_dead_rows(self, alias: str) -> bool:
        """Return whether dead rows slow down the database's queries, as they do during a long backup."""
        return self.bookmarks.get(alias) is not None

    def avoid_known_locks(self, tx: Tx, endpoint_ids: Collection[int]) -> Tx:
        """Return `tx`, set to skip locked rows if one of these endpoints is probably still locked."""
        return tx if self.locked_endpoint_ids.isdisjoint(endpoint_ids) else replace(tx, skip_locked=True)

    def track_locks(self, tx: Tx, requested_ids: Iterable[int], skipped_ids: set[int]) -> None:
        """Note which state rows were skipped. `tx` is the transaction before `avoid_known_locks()`."""
        self.locked_endpoint_ids -= set(requested_ids) - skipped_ids
        if tx.skip_locked:  # Without a lock timeout, a skipped row may have been locked only for a moment.
            self.locked_endpoint_ids |= skipped_ids


# The state for callers that have no worker, such as inline delivery, API requests and jobs.
inline_state = SchedulerState()
_active = ContextVar("scheduler_state", default=inline_state)


def get_scheduler_state() -> SchedulerState:
    """Return the state of the worker that runs in this thread, or else `inline_state`."""
    return _active.get()


def clear_backoffs(**_: object) -> None:
    """Allow the calling thread to retry all postponed work immediately."""
    get_scheduler_state().backoffs = Backoffs()


setting_changed.connect(clear_backoffs, dispatch_uid="webhooks_app.pipeline.scheduling.backoff")
