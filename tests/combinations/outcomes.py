"""Compare the API's outcome of events with the ledger. `test_outcomes` covers endpoints that are edited."""

from random import Random

from tests.combinations.book import CANCELLED, DELIVERED, FAILED, PENDING

EVENTS_PER_STEP = 2


class OutcomeChecker:
    def __init__(self, installation, ledger, seed):
        self._installation = installation
        self._ledger = ledger
        self._random = Random(seed)  # The steps do not depend on these choices.

    def check(self):
        """Check the newest event, one that was never queued at an endpoint, and a few others."""
        ledger = self._ledger
        entries = [entry for book in ledger.books.values() for entry in book.entries.values()]
        unqueued = [entry.event for entry in entries if entry.state is None]
        known = [entry.event for entry in entries]
        events = [
            *ledger.outbox[-1:],
            *unqueued[-1:],
            *self._random.sample(known, min(len(known), EVENTS_PER_STEP)),
        ]
        for event in events:
            self._check_event(event)

    def _check_event(self, event):
        response = self._installation.api.get(f"/events/{event.id}/outcomes")
        if response.status_code == 404:
            assert not event.is_available(self._ledger.now), f"{event} is not found."
            return
        rows = {row["webhook_id"]: row for row in response.json()["data"]}
        books = [book for book in self._ledger.books.values() if book.hook.tenant in (None, event.tenant)]
        assert set(rows) == {self._installation.ids[book.hook.name] for book in books}
        for book in books:
            row = rows[self._installation.ids[book.hook.name]]
            entry = book.entries.get(event.id)
            if entry and entry.state:
                state = row["delivery"] and row["delivery"]["state"]
                assert state, f"{book.hook.name} has a delivery of {event}, unlike {row}."
                assert (state if state in (DELIVERED, PENDING, CANCELLED) else FAILED) == entry.state
            else:
                reasons = self._list_true_reasons(book, event, entry)
                assert row["reason"] in reasons, f"{event} at {book.hook.name} has {reasons}, unlike {row}."
            self._ledger.seen[f"outcome: {row['reason'] or 'delivery'}"] += 1

    def _list_true_reasons(self, book, event, entry):
        ledger = self._ledger
        if event in ledger.outbox and event not in ledger.cancellations:
            return {"not_fanned_out"}
        reasons = set()
        if event.is_withdrawn or event in ledger.cancellations:
            reasons |= {"event_cancelled", "event_erased"}
        if not event.is_retained(ledger.now):
            reasons.add("past_retention")
        if not book.hook.matches(event):
            reasons.add("event_type")
        if event in book.passed_while_disabled:
            reasons.add("disabled")
        if entry and not event.is_available(ledger.now):
            reasons.add("unknown")  # A downtime is forgotten once none of its events is missed.
        return reasons
