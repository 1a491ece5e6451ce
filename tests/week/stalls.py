"""Derive from the ledger which work has stalled.

A stall has a name: an endpoint's name, `outbox` and a database alias, `operational events`, `sweep`,
`network` or `pruning`.
"""

from dataclasses import dataclass
from datetime import datetime, timedelta
from itertools import takewhile

from tests.week.book import LONG_AGO, MISSED
from tests.week.customers import HOOKS, OUTBOXES
from tests.week.installation import PRUNE_INTERVAL
from tests.week.receiver import UNREACHED
from tests.week.schedule import Kind

STALL_PERIOD = timedelta(minutes=15)
# The doctor fails earlier for events that wait in an outbox.
OUTBOX_FAILURE_DELAY = timedelta(minutes=5)
NETWORK_FAILURE_DELAY = timedelta(minutes=5)
MIN_UNREACHED_TENANTS = 3


@dataclass(frozen=True)
class Stalls:
    """The stalls that the app may report, and since when each of those that it must report has lasted."""

    possible: set[str]
    certain: dict[str, datetime]


class StallTracker:
    def __init__(self, installation, ledger):
        self._installation = installation
        self._ledger = ledger
        self._swept_at = LONG_AGO
        self._held_until = dict.fromkeys(ledger.books, LONG_AGO)
        self._held_names = set()
        self._partners_known_at = LONG_AGO

    def find(self, now):
        """Return the current stalls. Call this after every step."""
        self._track(now)
        starts = {name: self._get_endpoint_starts(book) for name, book in self._ledger.books.items()}
        for outbox in OUTBOXES:
            times = [event.at for event in self._ledger.outbox if event.outbox == outbox]
            starts[f"outbox {outbox}"] = [at + OUTBOX_FAILURE_DELAY - STALL_PERIOD for at in times], times
        # The ledger has no operational events, so this stall is never certain.
        starts["operational events"] = [self._partners_known_at + OUTBOX_FAILURE_DELAY - STALL_PERIOD], []
        if not self._installation.has_workers:
            starts["sweep"] = [LONG_AGO], [self._swept_at]
        times = self._find_network_outage()
        starts["network"] = [at + NETWORK_FAILURE_DELAY - STALL_PERIOD for at in times], times
        prune_due_at = self._installation.pruned_at + PRUNE_INTERVAL
        starts["pruning"] = [prune_due_at - timedelta(minutes=1)], [prune_due_at + timedelta(minutes=1)]
        cutoff = now - STALL_PERIOD
        return Stalls(
            {name for name, (earliest, _) in starts.items() if min(earliest, default=now) <= cutoff},
            {name: min(latest) for name, (_, latest) in starts.items() if min(latest, default=now) <= cutoff},
        )

    def _find_network_outage(self):
        """Return the times of the requests since the last response, if enough working tenants missed them."""
        requests = [
            request for request in self._installation.receiver.requests if not HOOKS[request.hook].is_pull
        ]
        unreached = list(takewhile(lambda request: request.status == UNREACHED, reversed(requests)))
        tenants = {
            HOOKS[request.hook].tenant
            for request in unreached
            if self._ledger.books[request.hook].accepted_count
        }
        return [request.at for request in unreached] if len(tenants) >= MIN_UNREACHED_TENANTS else []

    def _track(self, now):
        if self._installation.has_workers:
            self._swept_at = now
        if not any(book.has(Kind.PARTNER_LOOKUP_ERROR) for book in self._ledger.books.values()):
            self._partners_known_at = now
        held_names = {
            name for name, book in self._ledger.books.items() if book.is_held or not book.is_enabled
        }
        for name in held_names | self._held_names:
            self._held_until[name] = now
        self._held_names = held_names

    def _get_endpoint_starts(self, book):
        """Return the earliest and the latest times at which each entry stopped making progress."""
        has_lookup_error = book.has(Kind.SUSPENSION_LOOKUP_ERROR)
        if book.hook.is_pull:  # Waiting for a consumer is never a stall.
            return [], []
        if book.has(Kind.PAUSE) or (book.has(Kind.SUSPENSION) and not has_lookup_error):
            return [], []
        blocked = [entry for entry in book.get_pending() if entry.blocked_at]
        earliest = [entry.blocked_at - timedelta(minutes=1) for entry in blocked]
        latest = [entry.blocked_at for entry in blocked if book.cannot_send(entry)]
        if has_lookup_error or not self._installation.has_workers:
            earliest += [entry.due_from for entry in book.get_pending()]
            latest += [entry.due_by for entry in book.get_heads() if MISSED not in entry.states]
            if book.may_have_open_breaker:  # The next probe is due, even without a delivery.
                earliest.append(book.progress_at)
        explained_until = max(book.progress_at + timedelta(minutes=1), self._held_until[book.hook.name])
        return [max(at, book.progress_at) for at in earliest], [max(at, explained_until) for at in latest]
