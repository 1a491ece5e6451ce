"""The steps of the operator, who withdraws events and recovers all endpoints.

A step returns False if it is not possible at the moment.
"""

from collections import defaultdict

from tests.combinations.book import CANCELLED, DELIVERED, MISSED, PENDING
from tests.combinations.customers import SLOT
from webhooks_app import endpoints, recover_all, withdraw_events
from webhooks_app.actions.access.actor import operator
from webhooks_app.actions.endpoints.lifecycle import disable


class Operator:
    def __init__(self, installation, ledger, random):
        self._installation = installation
        self._ledger = ledger
        self._random = random

    def _list_entries(self):
        return [(book, entry) for book in self._ledger.books.values() for entry in book.entries.values()]

    def withdraw(self):
        """Withdraw the events of a type that were emitted together with a pending or a missed one."""
        now = self._ledger.now
        # The two outcomes take turns.
        outcome = MISSED if self._ledger.seen["withdraw"] % 2 else PENDING
        candidates = [
            entry.event
            for _, entry in self._list_entries()
            if entry.outcome == outcome and entry.event.is_available(now)
        ]
        if not candidates:
            return False
        chosen = self._random.choice(candidates)
        since = chosen.at - SLOT / 4
        until = since + self._random.choice((1, 10)) * SLOT
        tenant = self._random.choice((chosen.tenant, ...))
        selected = [
            event
            for event in self._ledger.events
            if event.type == chosen.type and since <= event.at < until and tenant in (event.tenant, ...)
        ]
        received = defaultdict(set)
        for book, entry in self._list_entries():
            if entry.event in selected:
                self._ledger.seen[f"withdrawn while {entry.outcome}"] += 1
                if entry.was_delivered:
                    received[book.hook.tenant].add(entry.event)

        result = withdraw_events(chosen.type, since=since, until=until, tenant=tenant)

        # The ledger has no books for the tenants that were removed.
        for tenant in {book.hook.tenant for book in self._ledger.books.values()}:
            assert result.delivered_by_tenant.get(tenant, 0) == len(received[tenant]), (
                f"{tenant} has received {received[tenant]}, unlike {result}."
            )
        for event in selected:
            self._ledger.withdraw(event)
        return True

    def disable_as_failing(self):
        """Stand in for automatic disabling, which takes longer than the retention period of a run."""
        books = [
            book for book in self._ledger.books.values() if book.is_enabled and not book.hook.is_reliable
        ]
        book = self._random.choice(books)
        endpoint = endpoints.get(self._installation.ids[book.hook.name])
        disable(operator("system", "tests"), endpoint, reason="failing")
        book.is_enabled = False
        book.disabled_as_failing_at = self._ledger.now

    def recover_everyone(self):
        """Recover since a missed event that the operator owes, and enable the endpoints that have failed."""
        now = self._ledger.now
        candidates = [
            entry.event
            for book, entry in self._list_entries()
            if entry.outcome == MISSED and self._is_owed(book, entry)
        ]
        if not candidates:
            return False
        enabled = [
            book for book in self._ledger.books.values() if book.disabled_as_failing_at and not book.is_paused
        ]
        times = [book.disabled_as_failing_at for book in enabled]
        since = min([self._random.choice(candidates).get_latest_time(now), *times]) - SLOT / 4
        for book in enabled:
            book.enable()
            self._ledger.seen["enabled by the operator"] += 1
        expected = [
            (book, entry)
            for book, entry in self._list_entries()
            if book.is_enabled
            and self._is_owed(book, entry)
            and entry.event.is_in_period(since, now + SLOT, now)
        ]

        counts = recover_all(since=since, enable=True, dry_run=True)
        result = recover_all(since=since, enable=True)

        assert counts.deliveries == len(expected), f"{counts} should count {expected}."
        assert counts.enabled == result.enabled == len(enabled), f"{result} should enable {len(enabled)}."
        discarded = self._find_discarded(expected)
        for book, entry in expected:
            if entry not in discarded:
                self._installation.receiver.rejected.discard((book.hook.name, entry.event.id))
                book.requeue(entry, now)
        for book, entry in expected:
            if entry in discarded:
                book.supersede(entry, now)
        assert result.deliveries == len(expected) - len(discarded), f"{result} should queue {expected}."
        return True

    def _is_owed(self, book, entry):
        now = self._ledger.now
        is_missed = entry.outcome == MISSED and not entry.was_missed_by_choice
        is_wanted = book.hook.types and not book.is_paused and entry.event.is_available(now)
        return is_wanted and (is_missed or entry.is_retrying(now))

    def _find_discarded(self, expected):
        """Return the entries that debouncing has ended instead of queuing them."""
        ended = {
            (row["webhook_id"], row["event_id"])
            for row in self._installation.list("/deliveries")
            if row["state"] in (CANCELLED, DELIVERED)
        }
        ids = self._installation.ids
        return [entry for book, entry in expected if (ids[book.hook.name], entry.event.id) in ended]
