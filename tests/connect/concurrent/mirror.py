"""A receiver for each tenant, which reports its faults instead of raising at the first one."""

import json

from tests.connect.bulk.receiver import normalize
from tests.support.connect.model_events import EVENTS
from webhooks_app.models import OutboxEntry, OwnerSequence


class Mirror:
    """The rows that the events describe. Use it only while no transaction is open.

    Args:
        tolerates_deletions: Whether a tenant may get `deleted` for a row that it lacks.

    Attributes:
        rows: The data of each row, by tenant and ID.
        wrong_events: Each `created` for a row that the tenant had, and other event for a row that it lacked.
        wrong_numbers: The gaps and repetitions in the sequence numbers.
    """

    def __init__(self, *, tolerates_deletions=False):
        self._tolerates_deletions = tolerates_deletions
        self.rows = {}
        self.wrong_events = []
        self.wrong_numbers = []
        self._histories = {}
        self._last_tenants = {}
        self._last_numbers = {}
        self._last_id = 0

    def receive(self):
        """Apply the events that are new in the outbox."""
        counters = set()
        for entry in OutboxEntry.objects.filter(pk__gt=self._last_id).order_by("pk"):
            self._last_id = entry.pk
            if entry.owner_kind is not None:
                counter = (entry.tenant_id or "", entry.owner_kind, entry.owner_id)
                counters.add(counter)
                self._check_number(counter, entry.sequence)
            if entry.type in EVENTS:
                data = json.loads(bytes(entry.body))["data"]
                if entry.tenant_id is not None:
                    self._apply(entry.type, entry.tenant_id, data)
                self._last_tenants[data["id"]] = entry.tenant_id
        for stored in OwnerSequence.objects.all():
            if stored.pk in counters and stored.last != self._last_numbers[stored.pk]:
                self.wrong_numbers.append(f"{stored.pk} is at {stored.last}, which is not its last event")

    def compare(self, committed_rows):
        """Return a description of each wrong row, by tenant and ID."""
        return {
            key: f"{self._describe(*key)}: has {self.rows.get(key)} instead of {committed_rows.get(key)}"
            for key in sorted(self.rows.keys() | committed_rows.keys())
            if self.rows.get(key) != committed_rows.get(key)
        }

    def _apply(self, action, tenant, data):
        key = (tenant, data["id"])
        history = self._histories.setdefault(data["id"], [])
        # One transaction can give a row its first tenant, and delete it.
        had_no_tenant = self._last_tenants.get(data["id"], "") is None
        is_tolerated = (self._tolerates_deletions or had_no_tenant) and action == "deleted"
        history.append(f"{action} for {tenant}")
        if (key in self.rows) == (action == "created") and not is_tolerated:
            self.wrong_events.append(self._describe(*key))
        self.rows[key] = normalize(data)
        if action == "deleted":
            del self.rows[key]

    def _check_number(self, counter, number):
        previous = self._last_numbers.get(counter, 0)
        if number != previous + 1:
            self.wrong_numbers.append(f"{counter} has {number} after {previous}")
        self._last_numbers[counter] = number

    def _describe(self, tenant, row_id):
        return f"tenant {tenant}, row {row_id}, after {self._histories.get(row_id, [])[-6:]}"
