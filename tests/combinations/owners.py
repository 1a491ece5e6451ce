"""The steps of the endpoints' owners: they break and fix receivers, and recover, replay and cancel.

A step returns False if it is not possible at the moment.
"""

from tests.combinations.book import CANCELLED, DELIVERED, FAILED, MISSED, PENDING
from tests.combinations.customers import RETENTION, SLOT
from webhooks_app import endpoints


class Owners:
    def __init__(self, installation, ledger, random):
        self._installation = installation
        self._receiver = installation.receiver
        self._ledger = ledger
        self._random = random

    def _get_path(self, book):
        return f"/webhooks/{self._installation.ids[book.hook.name]}"

    def _is_healthy(self, book):
        return book.is_enabled and not book.is_paused and book.hook.name not in self._receiver.outages

    def _choose_healthy(self, *, may_be_reliable=False):
        books = [book for book in self._ledger.books.values() if may_be_reliable or not book.hook.is_reliable]
        healthy = list(filter(self._is_healthy, books))
        return self._random.choice(healthy or books)

    def _choose_entry(self, select):
        """Return an enabled endpoint's book and one of the entries that `select(book)` returns for it."""
        books = [book for book in self._ledger.books.values() if book.is_enabled and book.hook.types]
        choices = [(book, entry) for book in books for entry in select(book)]
        return self._random.choice(choices) if choices else (None, None)

    def start_outage(self):
        self._receiver.outages.add(self._choose_healthy().hook.name)

    def pause(self):
        book = self._choose_healthy(may_be_reliable=True)
        endpoints.pause(self._installation.ids[book.hook.name])
        book.is_paused = True

    def disable(self):
        book = self._choose_healthy()
        endpoints.update(self._installation.ids[book.hook.name], enabled=False)
        book.is_enabled = False

    def repair(self):
        broken = [book for book in self._ledger.books.values() if not self._is_healthy(book)]
        broken = [book for book in broken if book.disabled_as_failing_at is None]  # Left to the operator.
        if not broken:
            return False
        self._repair(self._random.choice(broken))
        return True

    def _repair(self, book):
        public_id = self._installation.ids[book.hook.name]
        self._receiver.outages.discard(book.hook.name)
        if not book.is_enabled:
            endpoints.update(public_id, enabled=True)
            book.enable()
        if book.is_paused:
            endpoints.resume(public_id)
            book.is_paused = False

    def repair_and_recover_all(self):
        self._receiver.rejected.clear()
        now = self._ledger.now
        for book in self._ledger.books.values():
            self._repair(book)
            if book.hook.types:
                self._recover(book, now - RETENTION, now + RETENTION)

    def _get_period(self, event):
        """Return a period that starts shortly before the event was due."""
        since = event.get_latest_time(self._ledger.now) - SLOT / 4
        return since, since + self._random.choice((1, 100)) * SLOT

    def recover(self):
        book, entry = self._choose_entry(lambda book: book.select_recoverable(self._ledger.now))
        if entry is None:
            return False
        self._recover(book, *self._get_period(entry.event))
        return True

    def _recover(self, book, since, until):
        now = self._ledger.now
        expected = [
            entry
            for entry in self._select_available(book, since, until)
            if entry.outcome == MISSED or entry.is_retrying(now)
        ]
        period = _format_period(since, until)
        self._check_listed(book, [entry for entry in expected if entry.outcome == MISSED], period)
        job = self._installation.post(f"{self._get_path(book)}/recover", period)
        self._apply_job(book, job, expected)
        self._ledger.seen["found by due time"] += any(entry.event.at < since for entry in expected)

    def _select_available(self, book, since, until):
        now = self._ledger.now
        return [
            entry
            for entry in book.entries.values()
            if entry.event.is_available(now) and entry.event.is_in_period(since, until, now)
        ]

    def _check_listed(self, book, missed, period):
        """Check that the lists of a period have its missed events."""
        # Deliveries are listed by the time of their creation, or by the end of their delay.
        delayed = [
            entry
            for entry in missed
            if entry.state and entry.event.due_at.isoformat() < period["until"] and entry.event.deliver_at
        ]
        for path, entries in (("missed", missed), ("deliveries", delayed)):
            listed = {
                row["event_id"] for row in self._installation.list(f"{self._get_path(book)}/{path}", **period)
            }
            omitted = [entry.event for entry in entries if entry.event.id not in listed]
            assert not omitted, f"The list {path} of {book.hook.name} omits events of its period: {omitted}"

    def retry_in_bulk(self):
        def select_failed(book):
            return [entry for entry in book.select_recoverable(self._ledger.now) if entry.state == FAILED]

        book, chosen = self._choose_entry(select_failed)
        if chosen is None:
            return False
        since, until = self._get_period(chosen.event)
        expected = [
            entry for entry in self._select_available(book, since, until) if entry in select_failed(book)
        ]
        body = {"webhook_id": self._installation.ids[book.hook.name], **_format_period(since, until)}
        self._apply_job(book, self._installation.post("/deliveries/bulk-retry", body), expected)
        return True

    def _apply_job(self, book, job, expected):
        """Check that a job has queued the expected entries, or reported those that debouncing discards."""
        job = self._installation.finish_job(job["id"])
        deliveries = self._installation.list(f"{self._get_path(book)}/deliveries")
        ended_ids = {row["event_id"] for row in deliveries if row["state"] in (CANCELLED, DELIVERED)}
        discarded = [entry for entry in expected if entry.event.id in ended_ids]
        queued = [entry for entry in expected if entry not in discarded]
        self._requeue(book, queued)
        for entry in discarded:
            book.supersede(entry, self._ledger.now)
            self._ledger.seen["discarded by a job"] += 1
        assert (job["done"], job["skipped"]) == (len(queued), len(discarded)), (
            f"A job at {book.hook.name} should queue {[entry.event for entry in queued]} and skip "
            f"{[entry.event for entry in discarded]}, but its result is {job}."
        )

    def _requeue(self, book, entries):
        for entry in entries:
            self._receiver.rejected.discard((book.hook.name, entry.event.id))
            book.requeue(entry, self._ledger.now)

    def replay_events(self):
        """Replay a delivered event that is obsolete, the latest ones of its row and an unavailable one."""
        now = self._ledger.now
        book, chosen = self._choose_entry(
            lambda book: [
                entry
                for entry in book.select(DELIVERED)
                if entry.event.is_available(now) and book.find_successors(entry)
            ]
        )
        if chosen is None:
            return False
        of_row = [entry for entry in book.entries.values() if entry.event.row == chosen.event.row]
        unavailable = [entry for entry in book.entries.values() if not entry.event.is_available(now)]
        entries = list(dict.fromkeys((chosen, *of_row[-2:], *unavailable[-1:])))
        self._replay(book, entries, {"event_ids": [entry.event.id for entry in entries]})
        return True

    def replay_period(self):
        now = self._ledger.now
        book, chosen = self._choose_entry(
            lambda book: [entry for entry in book.entries.values() if entry.event.is_available(now)]
        )
        if chosen is None:
            return False
        since = chosen.event.get_latest_time(now) - SLOT / 4
        until = since + SLOT
        self._replay(book, self._select_available(book, since, until), _format_period(since, until))
        return True

    def _replay(self, book, entries, body):
        result = self._installation.post(f"{self._get_path(book)}/replay", body)
        skipped_ids = {skipped["event_id"] for skipped in result["skipped"]}
        queued = [entry for entry in entries if entry.event.id not in skipped_ids]
        assert result["queued"] == len(queued), (
            f"A replay at {book.hook.name} should queue {[entry.event for entry in queued]}, unlike {result}."
        )
        self._requeue(book, queued)
        for entry in entries:
            if not entry.event.is_available(self._ledger.now):
                assert entry not in queued, f"A replay queued {entry.event}, which is not available."
                self._ledger.seen["unavailable for a replay"] += 1
            elif entry not in queued:
                assert book.find_successors(entry), f"A replay skipped {entry.event}, which is not obsolete."
                if entry.outcome in (PENDING, MISSED):
                    book.supersede(entry, self._ledger.now)
                self._ledger.seen["discarded by a replay"] += 1

    def cancel_delivery(self):
        book, entry = self._choose_entry(lambda book: book.select(PENDING))
        if entry is None:
            return False
        (delivery,) = self._installation.list(f"{self._get_path(book)}/deliveries", event_id=entry.event.id)
        self._installation.post(f"/deliveries/{delivery['id']}/cancel")
        book.finish(entry, CANCELLED, self._ledger.now)
        return True


def _format_period(since, until):
    return {"since": since.isoformat(), "until": until.isoformat()}
