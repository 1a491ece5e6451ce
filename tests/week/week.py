"""Run the week step by step."""

from collections import Counter
from datetime import timedelta
from itertools import cycle
from random import Random

from tests.week.book import MISSED, Event
from tests.week.customers import OUTBOXES, TENANTS, TIMED_TENANT
from tests.week.invariants import Invariants
from tests.week.ledger import Ledger
from tests.week.pages import PageChecker
from tests.week.readings import take_readings
from tests.week.schedule import FIRST_FAULT_AT, LAST_FAULT_AT, Kind, Trouble, build_schedule

SEED = 1
COARSE = {"slot": timedelta(minutes=20), "max_gap": timedelta(hours=8), "rounds": 1}
FINE = {"slot": timedelta(minutes=10), "max_gap": timedelta(hours=4), "rounds": 2}
SUBJECTS = ("order/1", "order/2")
UNRENDERABLE_SHARE = 0.1
# In each step, the probability that the owner of a working receiver attends to an endpoint that needs it.
ATTENTION = 0.4
BROADCAST_INTERVAL = timedelta(hours=20)


class Week:
    """`actions` counts what the endpoints' owners did."""

    def __init__(self, installation, seed, **pace):
        self.installation = installation
        self.clock = installation.clock
        self.random = Random(seed)
        self._timing_random = Random(seed)
        self.schedule = build_schedule(self.random, **pace)
        self.ledger = Ledger(installation.troubles, installation.unrenderable_ids)
        self.invariants = Invariants(installation, self.ledger)
        self.pages = PageChecker(installation, self.ledger)
        self.actions = Counter()
        self.cancelled_count = 0
        self._broadcast_at = timedelta()
        self._spot_checks = cycle(self.ledger.books)

    def run(self):
        for at in self.schedule.steps:
            self.clock.ahead = max(self.clock.ahead, at)
            try:
                self._step(at)
            except AssertionError as error:
                troubles = sorted(f"{kind} {target}".strip() for kind, target in self.installation.troubles)
                error.add_note(f"After {at}, with these troubles: {troubles}")
                raise

    def _step(self, at):
        self.installation.set_troubles(self.schedule.get_troubles(at))
        for book in self.ledger.books.values():
            self._attend_to(book, is_last_day=at >= LAST_FAULT_AT)
        # The outboxes take turns. Otherwise, an event in one could make the workers look into the other.
        for outbox in OUTBOXES:
            self.clock.advance(seconds=1)
            started_at = self.clock.now()
            self._emit(outbox, may_be_unrenderable=FIRST_FAULT_AT <= at < LAST_FAULT_AT)
            self._delay_and_cancel(outbox)
            if self.installation.has_workers:
                self._deliver(started_at)
        if self.installation.has_workers:
            self._broadcast(at)
            self.installation.run_periodic_work()
        if Trouble(Kind.MAINTENANCE) in self.installation.troubles:
            started_at = self._maintain_database()
        for book in self.ledger.books.values():
            book.advance(self.clock.now())
            book.drop_old_events(self.clock.now())
        names = self._choose_endpoints()
        self.invariants.check(take_readings(self.installation, names), started_at)
        self.pages.check([name for name in names if self.ledger.books[name].get_undelivered()] or names)

    def _maintain_database(self):
        """Let an event wait in the outbox during the maintenance. Return when the workers continued."""
        event_id = self.installation.emit("cargo", OUTBOXES[0], SUBJECTS[0])
        self.ledger.emit(Event(event_id, "cargo", OUTBOXES[0], SUBJECTS[0], self.clock.now()))
        self.installation.maintain_database()
        ended_at = self.clock.now()
        self._deliver(ended_at)
        return ended_at

    def _choose_endpoints(self):
        """Return the endpoints that are owed something, and one other endpoint.

        Reading all of them would take half of the week's time. The metrics' totals cover the others.
        """
        owed = {name for name, book in self.ledger.books.items() if book.get_undelivered()}
        return sorted({*owed, next(self._spot_checks)})

    def _emit(self, outbox, *, may_be_unrenderable):
        for tenant in TENANTS.values():
            for _ in range(self.random.randint(0, 2) if outbox in tenant.outboxes else 0):
                subject = self.random.choice(SUBJECTS)
                event_id = self.installation.emit(tenant.name, outbox, subject)
                self.ledger.emit(Event(event_id, tenant.name, outbox, subject, self.clock.now()))
                if may_be_unrenderable and self.random.random() < UNRENDERABLE_SHARE:
                    self.installation.unrenderable_ids.add(event_id)

    def _delay_and_cancel(self, outbox):
        """Sometimes emit a delayed event, and sometimes cancel one that is waiting."""
        now = self.clock.now()
        chance = self._timing_random.random()
        waiting = [event for event in self.ledger.timed_books[0].scheduled.values() if event.at > now]
        if chance < 0.3 and now < self.clock.start + LAST_FAULT_AT:
            # The steps start at multiples of ten minutes, so no event becomes due during one.
            minutes = self._timing_random.randint(1, 12 * 6) * 10 + 5
            deliver_at = now + timedelta(minutes=minutes)
            event_id = self.installation.emit(TIMED_TENANT, outbox, SUBJECTS[0], deliver_at)
            self.ledger.emit(Event(event_id, TIMED_TENANT, outbox, SUBJECTS[0], now, deliver_at))
        elif chance > 0.9 and waiting and self.installation.has_workers:
            self.installation.cancel(waiting[0])
            for book in self.ledger.timed_books:
                book.cancel(waiting[0].id)
            self.cancelled_count += 1

    def _broadcast(self, at):
        """A tenant whose events wait in another outbox could get the broadcast first, so that is avoided."""
        if at < self._broadcast_at or self.ledger.outbox:
            return
        self._broadcast_at = at + BROADCAST_INTERVAL
        started_at = self.clock.now()
        for tenant, event_id in self.installation.broadcast(len(self.ledger.order)).items():
            self.ledger.emit(Event(event_id, tenant, "default", None, started_at))
        self._deliver(started_at)

    def _deliver(self, started_at):
        requests = self.installation.receiver.requests
        known_count = len(requests)
        self.installation.deliver()
        self.ledger.record_run(requests[known_count:], started_at, self.clock.now())

    def _attend_to(self, book, *, is_last_day):
        """Act as an owner whose receiver works again: enable the endpoint, then recover or dismiss."""
        if book.hook.is_pull:  # It misses nothing.
            return
        name = book.hook.name
        is_attentive = self.random.random() < ATTENTION or is_last_day
        prefers_dismissal = self.actions["dismiss"] < self.actions["recover"]
        if not is_attentive or book.has(Kind.OUTAGE, Kind.GONE):
            return
        fewest_missed, most_missed = book.count(MISSED)
        if not book.is_enabled:
            self.installation.enable(name)
            book.enable()
            self.actions["enable"] += 1
        elif not most_missed or not TENANTS[book.hook.tenant].recovers:
            return
        elif prefers_dismissal and fewest_missed == most_missed:
            self.installation.dismiss(name)
            book.dismiss()
            self.actions["dismiss"] += 1
        elif self.installation.has_workers and not book.has(Kind.PARTNER_LOOKUP_ERROR):
            self.installation.unrenderable_ids -= set(book.entries)  # The format is fixed first.
            self.installation.recover(name)
            book.recover(self.clock.now(), self.ledger.order)
            self.actions["recover"] += 1
