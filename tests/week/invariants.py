"""What must be true after every step. The ledger itself checks the order and the absence of duplicates."""

from collections import Counter

from tests.week.alerts import AlertChecker
from tests.week.book import MISSED, RETRYING, STATES, WAITING
from tests.week.customers import OUTBOXES, PULL_IDLE_PERIOD
from tests.week.receiver import UNREACHED
from tests.week.schedule import Kind
from tests.week.stalls import StallTracker

DOCTOR_SUBJECTS = {"periodic sweep": "sweep"}
METRIC_LABELS = {**DOCTOR_SUBJECTS, "operational events": "outbox"}
# The bundled Prometheus rules allow two minutes, and the doctor warns after this time.
MAX_OVERDUE_SECONDS = 30


class Invariants:
    """`comparisons` counts how often the ledger had one value (`exact`), and how often a range (`range`)."""

    def __init__(self, installation, ledger):
        self.comparisons = Counter()
        self.alerts = AlertChecker(installation, ledger)
        self._installation = installation
        self._ledger = ledger
        self._stall_tracker = StallTracker(installation, ledger)

    def check(self, readings, started_at):
        """Check the readings at the end of a step that began at `started_at`."""
        now = self._installation.clock.now()
        stalls = self._stall_tracker.find(now)
        if self._installation.has_workers:
            self._check_nothing_is_delayed(started_at)
            self._check_nothing_is_overdue(readings.metrics)
        self._check_api_counts(readings.health)
        self._check_polling(readings, now)
        self._check_metric_counts(readings.metrics, readings.health)
        stalled_names = self._check_api_stalls(readings.health, stalls)
        self._check_doctor(readings.doctor_failures, stalls, stalled_names)
        self._check_metric_stalls(readings.metrics, readings.doctor_failures, stalled_names)
        if self._installation.has_workers:
            self._check_heartbeats(readings.heartbeats, stalls)
        self._check_owner_emails(readings.emailed)
        self.alerts.check(readings.alerts, stalls, now)
        assert readings.metrics["webhook_sweep_repairs_total",] == 0, "The sweep had to repair a poll time."

    def _check_nothing_is_delayed(self, started_at):
        """Whatever happens elsewhere, an endpoint that can be served has got every request that was due."""
        for name, book in self._ledger.books.items():
            if book.is_served and not book.may_have_open_breaker:
                due = [entry for entry in book.get_heads() if entry.due_by <= started_at]
                late = [entry.event for entry in due if MISSED not in entry.states]
                assert not late, f"Events were delayed at {name}: {late}"

    def _check_nothing_is_overdue(self, metrics):
        """Workers leave a due delivery waiting only on purpose, or if they cannot look up its tenant."""
        books = [book for book in self._ledger.books.values() if book.get_pending()]
        if any(book.has(Kind.SUSPENSION_LOOKUP_ERROR) for book in books):
            return
        seconds = metrics["webhook_deliveries_due_age_seconds",]
        assert seconds <= MAX_OVERDUE_SECONDS, f"A deliberate wait counts as {seconds} s overdue."
        self.comparisons["suspended"] += any(book.has(Kind.SUSPENSION) for book in books)
        self.comparisons["buffered"] += any(book.hook.buffer_seconds for book in books)

    def _check_heartbeats(self, heartbeats, stalls):
        """The heartbeat stops exactly while events are not being delivered."""
        if set(stalls.certain) - {"pruning"}:
            assert not heartbeats[-1], f"The heartbeat hides a stall: {sorted(stalls.certain)}"
            self.comparisons["no heartbeat"] += 1
        elif not stalls.possible - {"pruning"}:
            assert all(heartbeats), "A heartbeat was missed."
            self.comparisons["heartbeat despite pruning"] += "pruning" in stalls.certain
            self.comparisons.update(f"heartbeat despite {kind}" for kind, _ in self._installation.troubles)

    def _check_owner_emails(self, names):
        """An owner is emailed only if the receiver itself has failed, or if its consumer has stopped."""
        requests = self._installation.receiver.requests
        at_fault = {request.hook for request in requests if request.status not in (200, UNREACHED)}
        assert names <= {*at_fault, "steady-pull"}, f"Owners were blamed: {sorted(names - at_fault)}"
        self.comparisons["owner emails"] += len(names)

    def _check_api_counts(self, health):
        for name, response in health.items():
            book = self._ledger.books[name]
            account = response["undelivered"]
            for states in (STATES, (WAITING, RETRYING), *((state,) for state in STATES)):
                count = sum(account[state] for state in states)
                lowest, highest = book.count(*states)
                assert lowest <= count <= highest, (
                    f"The API counts {count} {states} at {name}, but the ledger has {lowest} to {highest}."
                )
                self.comparisons["exact" if lowest == highest else "range"] += 1
            assert not account["is_capped"]
            # A delayed event counts from the end of its delay until it fails, and then from its occurrence.
            events = [entry.event for entry in book.get_undelivered()]
            earliest = min((event.occurred_at or event.at for event in events), default=None)
            latest = min((event.at for event in events), default=None)
            earliest, latest = (at.isoformat()[:19] if at else "" for at in (earliest, latest))
            reported_at = (account["oldest_at"] or "")[:19]
            assert earliest <= reported_at <= latest, (
                f"The API reports {reported_at} as oldest_at at {name}, but the ledger has {latest}."
            )
            assert response["enabled"] == book.is_enabled, f"Wrong status at {name}."

    def _check_polling(self, readings, now):
        """Workers report the pull endpoint exactly while its consumer has been stopped for long."""
        if not self._installation.has_workers:
            return
        is_idle = now - self._installation.polled_at >= PULL_IDLE_PERIOD
        assert readings.metrics["webhook_endpoints", "not_polled"] == is_idle, "Wrong metric of polling."
        if is_idle:
            assert readings.health["steady-pull"]["undelivered"]["reason"] == "not_polled"
            self.comparisons["not_polled"] += 1

    def _check_metric_counts(self, metrics, health):
        """The API's counts have been compared with the ledger, and they settle the ledger's ranges."""
        for state in STATES:
            total = sum(response["undelivered"][state] for response in health.values())
            assert metrics["webhook_undelivered", state] == total, f"Wrong metric of {state} events."
        for outbox in OUTBOXES:
            total = sum(event.outbox == outbox for event in self._ledger.outbox)
            assert metrics["webhook_outbox_undispatched", outbox] == total, (
                f"Wrong metric of outbox {outbox}."
            )
        disabled_count = sum(not book.is_enabled for book in self._ledger.books.values())
        assert metrics["webhook_endpoints", "off"] == disabled_count, "Wrong metric of disabled endpoints."

    def _check_api_stalls(self, health, stalls):
        names = {name for name, response in health.items() if response["undelivered"]["stalled_since"]}
        _check_reports("the API", names, set(stalls.certain) & set(health), stalls.possible)
        for name in names:
            assert health[name]["cause"]["fixed_by"] == "sender", f"The stall of {name} is blamed on others."
        return names

    def _check_doctor(self, failures, stalls, stalled_names):
        assert ("deliveries" in failures) == bool(stalled_names), f"The doctor and the API differ: {failures}"
        subjects = {DOCTOR_SUBJECTS.get(subject, subject) for subject in failures} - {"deliveries"}
        if "sweep" in stalls.possible:  # Stopped workers do not check for alerts either.
            subjects.discard("notifications")
        _check_reports("the doctor", subjects, set(stalls.certain) - set(self._ledger.books), stalls.possible)

    def _check_metric_stalls(self, metrics, failures, stalled_names):
        expected = {METRIC_LABELS.get(subject, subject).split()[0] for subject in failures}
        expected.discard("notifications")  # This has a metric of its own.
        works = {series[1] for series, value in metrics.items() if series[0] == "webhook_stalled" and value}
        assert works == expected, f"The metrics report stalls of {works}, unlike the doctor: {failures}"
        count = sum(self._ledger.books[name].is_enabled for name in stalled_names)
        assert metrics["webhook_endpoints", "stalled"] == count, "Wrong metric of stalled endpoints."


def _check_reports(reporter, reported, certain, possible):
    assert certain <= reported, f"A stall was not reported by {reporter}: {sorted(certain - reported)}"
    assert reported <= possible, f"A false report by {reporter}: {sorted(reported - possible)}"
