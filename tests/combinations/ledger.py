"""The test's own record of what was emitted and received. It never reads the app's tables."""

from collections import Counter
from itertools import count

from tests.combinations.book import DELIVERED, FAILED, PENDING, Book, Event
from tests.combinations.customers import RETENTION


class Ledger:
    """The books of all endpoints by name.

    Attributes:
        now: The start of the current step.
        outbox: The events that wait for fan-out.
        cancellations: The events whose cancellation has not reached a worker.
        broadcast_job: The job ID and the number of tenants of a broadcast that has not run yet.
        seen: How often each kind of step, outcome and comparison has occurred.
    """

    def __init__(self, now):
        self.now = now
        self.books = {}
        self.events = []
        self.outbox = []
        self.cancellations = []
        self.broadcast_job = None
        self.seen = Counter()
        self._numbers = count()
        self._finished_at_removed = Counter()

    def add_book(self, hook):
        book = self.books[hook.name] = Book(hook, self.seen)
        book.letter_book = self.books.get(hook.dead_letter_to)

    def count_finished(self):
        return sum((book.finished for book in self.books.values()), self._finished_at_removed)

    def emit(self, event_id, event_type, tenant, **details):
        event = Event(event_id, next(self._numbers), event_type, tenant, self.now, **details)
        self.events.append(event)
        self.outbox.append(event)
        return event

    def fan_out(self, events):
        for event in list(events):
            self.outbox.remove(event)
            for book in self.books.values():
                if not book.is_enabled:
                    book.passed_while_disabled.add(event)
                if book.hook.matches(event):
                    book.add(event)

    def withdraw(self, event):
        """Apply an erasure or a cancellation."""
        event.is_withdrawn = True
        if event in self.outbox:
            self.outbox.remove(event)
        for book in self.books.values():
            entry = book.entries.get(event.id)
            if entry and (entry.state == PENDING or (entry.state == FAILED and not entry.was_delivered)):
                book.withdraw(entry, self.now)

    def erase(self, event):
        for book in self.books.values():
            if entry := book.entries.get(event.id):
                self.seen[f"erased while {entry.outcome}"] += 1
        self.withdraw(event)

    def remove_tenant(self, tenant):
        for event in self.events:
            if event.tenant == tenant:
                self.erase(event)
        for name, book in list(self.books.items()):
            if book.hook.tenant == tenant:
                self._finished_at_removed += self.books.pop(name).finished

    def record_run(self, requests, deliveries, pulled_names):
        """Apply a period in which the workers and these consumers ran until they were quiet.

        `deliveries` has the API's deliveries by endpoint name and event ID.
        """
        while self.cancellations:
            self.withdraw(self.cancellations.pop())
        self.fan_out(self.outbox)
        # An endpoint's failures must be known before the requests to its dead-letter endpoint.
        for book in sorted(self.books.values(), key=lambda book: book.letter_book is None):
            if book.hook.name in pulled_names:
                book.record_pull(self.now)
            received = [request for request in requests if request.hook == book.hook.name]
            for request in received:
                book.receive(request, self.now)
            self.record_endings(book, deliveries[book.hook.name])
            if not book.is_enabled and not book.is_paused:
                for entry in book.select_sendable(self.now):
                    book.fail(entry, self.now)
            book.check_order(received)

    def record_endings(self, book, deliveries):
        """Apply the endings without a request whose moment the manual leaves open, if a rule allows them."""
        for entry in book.select(PENDING):
            delivery = deliveries.get(entry.event.id, {})
            is_restored = entry.was_delivered and delivery.get("state") == DELIVERED
            if is_restored or delivery.get("last_error") == "superseded":
                book.supersede(entry, self.now)
            elif delivery.get("state") == "expired":
                assert not entry.event.is_retained(self.now), f"{entry.event} expired too early."
                book.fail(entry, self.now)
                self.seen["expired"] += 1
            elif delivery.get("state") == "dead_lettered" and not book.is_enabled:
                assert entry.may_be_released(self.now), f"{entry.event} failed before it was due."
                book.fail(entry, self.now)

    def prune(self):
        """Forget the deliveries that finished before the retention period, and the events without one."""
        for book in self.books.values():
            for entry in list(book.entries.values()):
                ended_at = entry.finished_at if entry.state else entry.event.at
                if entry.state != PENDING and ended_at + RETENTION <= self.now:
                    del book.entries[entry.event.id]
                    self.seen["pruned"] += 1
