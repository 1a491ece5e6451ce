"""Check the alerts: each one is justified and has the right counts, and no stall is left out."""

import re
from collections import Counter
from datetime import timedelta

from tests.week.book import MISSED, RETRYING, WAITING
from tests.week.schedule import FIRST_FAULT_AT
from tests.week.stalls import STALL_PERIOD

# Alerts about receivers never delay an alert about a stall. Only an earlier one about the same problem does.
MIN_UPDATE_INTERVAL = timedelta(minutes=5)
# An alert about failed deliveries is repeated after a day, so it can arrive that long after a failure.
MAX_FAILURE_AGE = timedelta(days=2)
STALL_HEADLINE = re.compile(r"(Deliveries|Outbox \w+|Operational events|Network|Pruning): (resolved)?")
# The phrases that contain a number of events, and the states that each one counts.
COUNT_PHRASES = {
    re.compile(r"(\d+) events? waiting"): (WAITING, RETRYING),
    re.compile(r"(\d+) events? no longer being retried"): (MISSED,),
    re.compile(r"missed (\d+|no) events?"): (MISSED,),
}
# This number covers only the deliveries that have failed for one reason since the previous alert.
RECENTLY_FAILED_PHRASE = re.compile(r"(\d+) events? could not be delivered")
OUR_CAUSES = re.compile("Our own network was down|The events expired before they could be sent")


class AlertChecker:
    """`seen` counts the paragraphs by their kind."""

    def __init__(self, installation, ledger):
        self.seen = Counter()
        self._installation = installation
        self._ledger = ledger
        self._reported = set()

    def check(self, paragraphs, stalls, now):
        self._reported &= stalls.possible
        for paragraph in paragraphs:
            names = {name for name, public_id in self._installation.ids.items() if public_id in paragraph}
            if headline := STALL_HEADLINE.match(paragraph):
                self._check_stall_alert(paragraph, headline, names, stalls)
            else:
                self._check_failure_alert(paragraph, [self._ledger.books[name] for name in names], now)
        if self._installation.has_workers:  # Workers send the alerts.
            cutoff = now - STALL_PERIOD - MIN_UPDATE_INTERVAL
            unreported = {name for name, since in stalls.certain.items() if since <= cutoff} - self._reported
            assert not unreported, f"A stall was not reported by an alert: {sorted(unreported)}"

    def _check_stall_alert(self, paragraph, headline, names, stalls):
        subject = headline[1].lower()
        covered = set(self._ledger.books) if subject == "deliveries" else {subject}
        if headline[2]:
            assert self.seen[subject], f"An alert resolves a stall that was never reported: {paragraph}"
            assert not covered & set(stalls.certain), f"An alert resolves a stall that continues: {paragraph}"
            return
        reported = names if subject == "deliveries" else covered
        assert reported, f"An alert names no endpoint: {paragraph}"
        assert reported <= stalls.possible, f"A false alert: {paragraph}"
        self._reported |= covered & stalls.possible if _is_shortened(paragraph) else reported
        self.seen[subject] += 1

    def _check_failure_alert(self, paragraph, books, now):
        assert books, f"A false alert: {paragraph}"
        if now - self._installation.clock.start < FIRST_FAULT_AT:
            assert OUR_CAUSES.search(paragraph), f"A receiver is blamed: {paragraph}"
        assert all(now - book.failed_at <= MAX_FAILURE_AGE for book in books), f"A false alert: {paragraph}"
        if _is_shortened(paragraph):
            return
        for phrase, states in COUNT_PHRASES.items():
            if match := phrase.search(paragraph):
                count = 0 if match[1] == "no" else int(match[1])
                lowest, highest = _sum_counts(books, states)
                assert lowest <= count <= highest, f"The ledger has {lowest} {states}, unlike: {paragraph}"
                self.seen["counts"] += 1
        if match := RECENTLY_FAILED_PHRASE.search(paragraph):
            _, highest = _sum_counts(books, (MISSED,))
            assert int(match[1]) <= highest, f"The ledger has {highest} missed events, unlike: {paragraph}"


def _is_shortened(paragraph):
    return "\n- and " in paragraph


def _sum_counts(books, states):
    counts = [book.count(*states) for book in books]
    return sum(lowest for lowest, _ in counts), sum(highest for _, highest in counts)
