"""The book of an endpoint that gets delayed events or debounces. Its receiver never fails."""

from dataclasses import replace
from datetime import timedelta

from tests.week.book import Book


class TimedBook(Book):
    """`scheduled` has the events that are not owed yet, each with the time from which it is owed."""

    def __init__(self, *arguments):
        super().__init__(*arguments)
        self.scheduled = {}
        self.superseded_count = 0
        self.delayed_count = 0
        self._quiet_seconds = self.hook.options.get("debounce", {}).get("quiet_seconds")

    def queue(self, event, now, *, is_new=False):
        occurred_at = event.occurred_at or event.at
        if event.deliver_at:
            self.scheduled[event.id] = replace(event, at=event.deliver_at, occurred_at=occurred_at)
        elif self._quiet_seconds and event.subject:
            due_at = max(now, event.at + timedelta(seconds=self._quiet_seconds))
            self.scheduled[event.id] = replace(event, at=due_at, occurred_at=occurred_at)
        else:
            super().queue(event, now, is_new=is_new)

    def advance(self, now):
        for event in list(self.scheduled.values()):
            if event.at <= now:
                super().queue(self.scheduled.pop(event.id), event.at, is_new=True)

    def cancel(self, event_id):
        del self.scheduled[event_id]

    def receive(self, request):
        known = [*(entry.event for entry in self.entries.values()), *self.scheduled.values()]
        event = next((event for event in known if event.id == request.event_id), None)
        if (entry := self.entries.get(request.event_id)) and entry.has_failed:
            event = None  # Its wait ended with the first attempt.
        if event and event.deliver_at:
            self.delayed_count += 1
        elif event and self._quiet_seconds and event.subject:
            burst = [other for other in known if other.subject == event.subject and not other.deliver_at]
            self._supersede(burst, event, request.at)
        super().receive(request)

    def _supersede(self, burst, event, now):
        """Apply a request for one event of a burst, which is in the order of emission."""
        index = burst.index(event)
        assert all(newer.id in self.scheduled for newer in burst[index + 1 :]), f"{event} is not the newest."
        assert burst[0].at <= now, f"{event} did not wait."
        for older in burst[:index]:
            self.entries.pop(older.id, None)
            self.scheduled.pop(older.id, None)
            self.superseded_count += 1
        if self.scheduled.pop(event.id, None):  # The burst has reached `max_seconds`.
            super().queue(event, now)
