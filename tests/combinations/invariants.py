"""Compare the API and the metrics with the ledger. The books themselves check each request."""

from collections import Counter, defaultdict

from prometheus_client.parser import text_string_to_metric_families

from tests.combinations.book import CANCELLED, DELIVERED, FAILED, MISSED, PENDING


def read_deliveries(installation):
    """Return the API's deliveries by endpoint name and event ID."""
    names = {public_id: name for name, public_id in installation.ids.items()}
    deliveries = defaultdict(dict)
    for row in installation.list("/deliveries"):
        deliveries[names[row["webhook_id"]]][row["event_id"]] = row
    return deliveries


def _simplify_state(state):
    return state if state in (DELIVERED, PENDING, CANCELLED) else FAILED


def check_deliveries(book, deliveries):
    """Each entry has a delivery in the same state, and no other delivery exists."""
    name = book.hook.name
    for event_id, entry in book.entries.items():
        delivery = deliveries.get(event_id)
        state = delivery and _simplify_state(delivery["state"])
        assert state == entry.state, f"{entry.event} should be {entry.state} at {name}, unlike {delivery}."
        has_succeeded = bool(delivery and delivery["first_delivered_at"])
        assert has_succeeded == entry.was_delivered, f"{name} is wrong about having got {entry.event}."
    unknown = [delivery for event_id, delivery in deliveries.items() if event_id not in book.entries]
    assert not unknown, f"{name} has deliveries that were pruned or never owed: {unknown}"


def check_nothing_is_overdue(book, now):
    """After a run of the workers, an endpoint that can be served has got every request that was due."""
    overdue = [entry.event for entry in book.select_sendable(now)]
    assert not overdue, f"{book.hook.name} did not get events that were due: {overdue}"


class CountChecker:
    """Checks the counts and the lists of undelivered events.

    Reading every endpoint in every step would take most of the time. An endpoint is therefore read when the
    ledger expects a change, and the totals of the metrics show any other change.
    """

    def __init__(self, installation, ledger):
        self._installation = installation
        self._ledger = ledger
        self._counts = defaultdict(Counter)
        self._listed = defaultdict(set)

    def check(self):
        totals = Counter()
        for book in self._ledger.books.values():
            self._check_counts(book)
            self._check_missed_list(book)
            totals += self._counts[book]
        self._check_metrics(totals)

    def _check_counts(self, book):
        name = book.hook.name
        missed = [entry.event for entry in book.select_missed(self._ledger.now)]
        lowest, highest = book.count_pending(self._ledger.now)
        if self._counts[book][MISSED] == len(missed) and lowest == self._counts[book][PENDING] == highest:
            return
        account = self._installation.get(f"/webhooks/{self._installation.ids[name]}/status")["undelivered"]
        assert account[MISSED] == len(missed), (
            f"The API counts {account[MISSED]} missed events at {name}, but the ledger has {missed}."
        )
        pending_count = account["waiting"] + account["retrying"]
        assert lowest <= pending_count <= highest, (
            f"The API counts {pending_count} pending events at {name}, but the ledger has {lowest}-{highest}."
        )
        self._counts[book] = Counter({PENDING: pending_count, MISSED: len(missed)})
        self._ledger.seen["exact count" if lowest == highest else "range of counts"] += 1

    def _check_missed_list(self, book):
        name = book.hook.name
        expected = {entry.event.id for entry in book.select_listed(self._ledger.now)}
        if expected == self._listed[book]:
            return
        rows = self._installation.list(f"/webhooks/{self._installation.ids[name]}/missed")
        self._listed[book] = {row["event_id"] for row in rows}
        wrong = [book.entries.get(event_id, event_id) for event_id in self._listed[book] ^ expected]
        assert not wrong, f"The list of missed events at {name} is wrong about {wrong}."

    def _check_metrics(self, totals):
        """`totals` has the sums of the API's counts, which have been compared with the ledger."""
        undelivered = Counter()
        finished = Counter()
        dead_count = None
        response = self._installation.api.get("/metrics", {"count_unqueued": "true"})
        for family in text_string_to_metric_families(response.text):
            for sample in family.samples:
                state = sample.labels.get("state")
                if sample.name == "webhook_undelivered":
                    undelivered[MISSED if state == MISSED else PENDING] += int(sample.value)
                elif sample.name == "webhook_deliveries_finished_total":
                    finished[_simplify_state(state)] += int(sample.value)
                elif sample.name == "webhook_dead_total":
                    dead_count = sample.value
        assert undelivered == totals, f"The metrics count {undelivered}, but the API counts {totals}."
        expected = self._ledger.count_finished()
        assert finished == expected, f"The metrics count {finished}, but the ledger has {expected}."
        assert dead_count == expected[FAILED], "The metric of failed deliveries is wrong."
