"""Draw the steps from a seed, run them and check the rule after each one."""

from collections import Counter
from random import Random

from tests.combinations import invariants
from tests.combinations.book import PENDING
from tests.combinations.customers import HOOKS, RETENTION, SLOT
from tests.combinations.ledger import Ledger
from tests.combinations.operators import Operator
from tests.combinations.outcomes import OutcomeChecker
from tests.combinations.owners import Owners
from tests.combinations.reports import ReportChecker
from tests.combinations.shop import Shop

# How often each kind of step occurs in a round.
SHOP_STEPS = {
    "change_orders": 4,
    "change_account": 5,
    "change_customer": 1,
    "delay": 4,
    "cancel_event": 1,
    "cancel_too_late": 1,
    "broadcast": 1,
    "erase": 1,
    "remove_tenant": 1,
    "prune": 2,
}
OWNER_STEPS = {
    "start_outage": 2,
    "pause": 1,
    "disable": 1,
    "repair": 3,
    "recover": 5,
    "retry_in_bulk": 1,
    "replay_events": 2,
    "replay_period": 1,
    "cancel_delivery": 1,
}
OPERATOR_STEPS = {"withdraw": 2, "disable_as_failing": 1, "recover_everyone": 2}
# The possible numbers of slots between two steps.
GAPS = (1, 1, 1, 1, 2, 2, 4, 8, 25, 50)
# The probability that no worker runs before the next step, which then finds events in the outbox.
IDLE_SHARE = 0.2
SHORT_RUN = {"seed": 1, "rounds": 2}


class Simulation:
    """`history` lists the steps so far, for the message of a failure."""

    def __init__(self, installation, seed, *, operator_steps=OPERATOR_STEPS):
        self.ledger = Ledger(installation.clock.now())
        self.history = []
        self._installation = installation
        self._random = Random(seed)
        for hook in HOOKS:
            installation.create_endpoint(hook)
            self.ledger.add_book(hook)
        self._shop = Shop(installation, self.ledger, self._random)
        self._owners = Owners(installation, self.ledger, self._random)
        self._operator = Operator(installation, self.ledger, self._random)
        self._operator_steps = operator_steps
        self._counts = invariants.CountChecker(installation, self.ledger)
        self._outcomes = OutcomeChecker(installation, self.ledger, seed)
        self._reports = ReportChecker(installation, self.ledger)

    def run(self, rounds):
        try:
            self._run_rounds(rounds)
            self._settle()
            self._outlast_retention()
        except AssertionError as error:
            error.add_note("The last steps were:\n" + "\n".join(self.history[-15:]))
            raise

    def _run_rounds(self, rounds):
        """Shuffle the steps of each round. A step that is not possible yet waits for its next chance."""
        steps = []
        actors = (
            (self._shop, SHOP_STEPS),
            (self._owners, OWNER_STEPS),
            (self._operator, self._operator_steps),
        )
        for _ in range(rounds):
            for actor, counts in actors:
                steps += [getattr(actor, name) for name in Counter(counts).elements()]
            self._random.shuffle(steps)
            while True:
                self._advance(self._random.choice(GAPS))
                step = next((step for step in steps if step() is not False), None)
                if step is None:
                    break
                steps.remove(step)
                self._finish_step(step.__name__, has_workers=self._random.random() >= IDLE_SHARE)

    def _settle(self):
        """Fix every receiver, recover, and wait until nothing is pending."""
        self._advance(1)
        self._finish_step("wait")
        self._advance(1)
        self._owners.repair_and_recover_all()
        self._finish_step("repair_and_recover_all")
        while pending := [entry for book in self.ledger.books.values() for entry in book.select(PENDING)]:
            due_at = min(entry.retry_at or entry.wait_end for entry in pending)
            self._advance(max(1, (due_at - self.ledger.now) // SLOT + 1))
            self._finish_step("wait")

    def _outlast_retention(self):
        """Stop the workers until delayed events have expired. Then wait until pruning removes everything."""
        self._advance(1)
        self._shop.delay()
        self._finish_step("delay")
        self._advance(RETENTION // SLOT + 1)
        self._finish_step("wait")
        self._advance(RETENTION // SLOT + 1)
        self._shop.prune()
        self._finish_step("prune")

    def _advance(self, slots):
        clock = self._installation.clock
        assert clock.now() < self.ledger.now + SLOT / 6, "A step took so long that a wait may have ended."
        self.ledger.now += slots * SLOT
        clock.ahead = self.ledger.now - clock.start

    def _finish_step(self, name, *, has_workers=True):
        ledger = self.ledger
        ledger.seen[name] += 1
        has_workers = has_workers or ledger.broadcast_job is not None
        self.history.append(f"{ledger.now}: {name}{'' if has_workers else ', without workers'}")
        served = [book for book in ledger.books.values() if has_workers and self._can_serve(book)]
        pulled_names = [book.hook.name for book in served if book.hook.is_pull]
        requests = self._installation.deliver(pulled_names) if has_workers else []
        deliveries = invariants.read_deliveries(self._installation)
        if has_workers:
            ledger.record_run(requests, deliveries, pulled_names)
        for book in ledger.books.values():
            ledger.record_endings(book, deliveries[book.hook.name])
            invariants.check_deliveries(book, deliveries[book.hook.name])
            if book in served:
                invariants.check_nothing_is_overdue(book, ledger.now)
        self._counts.check()
        self._outcomes.check()
        self._check_broadcast()
        self._reports.check_page()
        self._reports.check_emails()

    def _can_serve(self, book):
        has_no_consumer = book.hook.is_pull and book.hook.name in self._installation.receiver.outages
        return book.is_enabled and not book.is_paused and not has_no_consumer

    def _check_broadcast(self):
        if self.ledger.broadcast_job:
            job_id, tenant_count = self.ledger.broadcast_job
            assert self._installation.finish_job(job_id)["done"] == tenant_count, (
                "Wrong result of a broadcast."
            )
            self.ledger.broadcast_job = None
