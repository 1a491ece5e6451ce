"""A seeded history in which keys and times do not rise together."""

import random
from datetime import timedelta
from uuid import UUID

from django.core.management.color import no_style
from django.db import connection
from django.db.models import F
from django.utils import timezone

from tests.support.actions.builders import URL, make_endpoint
from webhooks_app.models import Attempt, AuditEntry, Delivery, Downtime, Endpoint, Event, OutboxEntry
from webhooks_app.runtime.ids import new_id

SPAN = timedelta(days=4)
TENANTS = ("a", "b", "c")
OUTBOXES = ("default", "second")
# The weight of each kind of event. A restore has left only the outbox entry of a `lost` event.
KINDS = {
    "ordinary": 80,
    "backdated": 3,
    "ahead": 2,
    "late_commit": 2,
    "released": 2,
    "delayed": 3,
    "late_delayed": 1,
    "pending": 1,
    "quarantined": 1,
    "lost": 2,
}
_SHARED_COLUMNS = ("type", "tenant_id", "identity_id", "subject", "environment", "occurred_at", "recorded_at")


class History:
    """Inserts rows in the order in which the app would, and leaves a gap of 300 million keys halfway."""

    def __init__(self, seed, size=240):
        self.random = random.Random(seed)
        self.end = timezone.now() - timedelta(hours=2)
        self.start = self.end - SPAN
        for tenant_id in (*TENANTS, None):
            make_endpoint(tenant_id=tenant_id)
        Endpoint.objects.update(created_at=self.start - SPAN)
        AuditEntry.objects.all().delete()
        self.endpoints = {endpoint.tenant_id: endpoint for endpoint in Endpoint.objects.order_by("pk")}
        self.last_key = 0
        self.rows = {model: [] for model in (Event, Delivery, Attempt, AuditEntry)}
        self.entries = {alias: [] for alias in OUTBOXES}
        # Each step is a function that inserts rows, with the time at which it does so.
        self.steps = [(self.pick_time(), self._emit) for _ in range(size)]
        self.steps.append((self.start + SPAN * 0.7, self._end_downtime))
        while self.steps:
            self.steps.sort(key=lambda step: step[0], reverse=True)
            now, step = self.steps.pop()
            if now > self.start + SPAN / 2:
                self.last_key = max(self.last_key, 300_000_000)
            step(now)
        for model, rows in self.rows.items():
            model.objects.bulk_create(rows)
        for alias, entries in self.entries.items():
            OutboxEntry.objects.using(alias).bulk_create(entries)
        with connection.cursor() as cursor:
            for sql in connection.ops.sequence_reset_sql(no_style(), [Event, Delivery, AuditEntry]):
                cursor.execute(sql)

    def pick_time(self):
        return self.start + SPAN * self.random.random()

    def pick_periods(self, count):
        """Return periods with both bounds or one. Some start or end at the time of an unusual event."""
        unusual = Event.objects.exclude(occurred_at=F("fanned_out_at")).order_by("pk")
        times = [
            time
            for event in unusual
            for time in (event.occurred_at, event.recorded_at, event.deliver_at)
            if time
        ]
        periods = []
        for index in range(count):
            time = self.random.choice(times) if index % 2 else self.pick_time()
            length = timedelta(hours=self.random.choice((1, 5, 20)))
            choices = ((time, time + length), (time - length, time + timedelta(seconds=1)), (time, None))
            periods.append((*choices, (None, time))[index % 8 // 2])
        return periods

    def _next_key(self):
        self.last_key += 1
        return self.last_key

    def _pick_lag(self, now):
        return min(timedelta(hours=self.random.uniform(0.02, 40)), self.end - now)

    def _emit(self, now):
        (kind,) = self.random.choices(list(KINDS), list(KINDS.values()))
        offset = {"backdated": -self._pick_lag(self.start), "ahead": timedelta(minutes=55)}.get(kind)
        alias = self.random.choice(OUTBOXES)
        if kind == "lost":
            alias = "second"
        entry = OutboxEntry(
            pk=self._next_key(),
            event_id=new_id("evt"),
            type=self.random.choice(("order.paid", "order.sent")),
            tenant_id=self.random.choice(TENANTS),
            identity_id=self.random.choice(("ann", "bob")),
            subject=self.random.choice(("order 1", "order 2")),
            environment="live",
            body=b"{}",
            occurred_at=now + (offset or timedelta()),
            recorded_at=now,
            deliver_at=now + self._pick_lag(now) if kind.endswith("delayed") else None,
            set_aside_at=now if kind == "quarantined" else None,
            dispatched_at=now if kind == "lost" else None,
        )
        self.entries[alias].append(entry)
        self._add_audit_entry(entry.tenant_id, now)
        if kind not in ("pending", "quarantined", "lost"):
            is_late = kind in ("late_commit", "released", "late_delayed")
            at = now + self._pick_lag(now) if is_late else now
            self.steps.append((at, lambda time: self._fan_out(alias, entry, time)))

    def _fan_out(self, alias, entry, now):
        entry.dispatched_at = now
        event = self._add_event(entry, now, public_id=entry.event_id, outbox_alias=alias, outbox_id=entry.pk)
        for endpoint in (self.endpoints[entry.tenant_id], self.endpoints[None]):
            chance = self.random.random()
            if chance < 0.05:  # A recovery queues the event later.
                self._plan(now, lambda time, endpoint=endpoint: self._deliver(endpoint, event, time))
            elif chance < 0.9:
                self._deliver(endpoint, event, now)
        if self.random.random() < 0.04:
            self._plan(now, lambda time: self._replay(event, time))

    def _plan(self, now, step):
        self.steps.append((now + self._pick_lag(now), step))

    def _replay(self, event, now):
        values = {"public_id": new_id("evt"), "outbox_alias": "", "replay_of": event.pk, "recorded_at": now}
        self._deliver(self.endpoints[event.tenant_id], self._add_event(event, now, **values), now)

    def _add_event(self, source, now, **values):
        shared = {name: getattr(source, name) for name in (*_SHARED_COLUMNS, "deliver_at")}
        event = Event(pk=self._next_key(), fanned_out_at=now, **shared | values)
        self.rows[Event].append(event)
        return event

    def _deliver(self, endpoint, event, now):
        has_failed = endpoint.tenant_id != "c" and self.random.random() < 0.15
        finished_at = max(now, event.deliver_at or now)
        delivery = Delivery(
            pk=self._next_key(),
            endpoint=endpoint,
            event=event,
            state="exhausted" if has_failed else "delivered",
            position=0,
            occurred_at=event.occurred_at,
            created_at=now,
            delayed_until=event.deliver_at,
            finished_at=finished_at,
            first_delivered_at=None if has_failed else finished_at,
        )
        self.rows[Delivery].append(delivery)
        claimed_at = finished_at - timedelta(seconds=self.random.uniform(0, 600))
        attempt = Attempt(
            id=UUID(int=int(claimed_at.timestamp() * 1000) << 80 | delivery.pk),
            delivery=delivery,
            endpoint=endpoint,
            event_id=event.public_id,
            event_type=event.type,
            number=1,
            trigger="schedule",
            status="failed" if has_failed else "succeeded",
            duration_ms=1,
            url=URL,
            created_at=finished_at,
        )
        self.rows[Attempt].append(attempt)

    def _add_audit_entry(self, tenant_id, now):
        entry = AuditEntry(
            pk=self._next_key(),
            public_id=new_id("aud"),
            action="webhook.updated",
            actor_kind="system",
            target_type="webhook",
            target_id=self.endpoints[tenant_id].public_id,
            tenant_id=tenant_id,
            created_at=now - timedelta(seconds=self.random.uniform(0, 120)),
        )
        self.rows[AuditEntry].append(entry)

    def _end_downtime(self, now):
        """Record that the endpoint without failed deliveries was disabled as failing for a day."""
        endpoint = self.endpoints["c"]
        since = now - timedelta(days=1)
        Downtime.objects.create(endpoint=endpoint, since=since, until=now, last_event_id=self.last_key)
        self._add_audit_entry("c", now)
        entry = self.rows[AuditEntry][-1]
        entry.action = "webhook.enabled"
        entry.details = {"disabled_reason": "failing"}
        entry.created_at = now
