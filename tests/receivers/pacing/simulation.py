"""Run one cell: light traffic first, then a backlog or steady traffic."""

import math
from collections import Counter
from functools import partial
from itertools import count
from random import Random

from tests.receivers.simulation import install_clock
from webhooks_app import endpoints
from webhooks_app.events import emit_many
from webhooks_app.models import EndpointState
from webhooks_app.worker import inline

from .cells import BACKLOG, CHANGES, NEIGHBORS, UNLIMITED, Cell
from .outcomes import Outcome
from .pool import Pool
from .sender import Sender

LIGHT_EVENTS = 8
LIGHT_INTERVAL_SECONDS = 16
# When the backlog or the steady traffic starts.
START_AT = 200
RAMP_RESPONSES = 8
MAX_IN_FLIGHT = 100
TENANT_RATE = 200
# A backlog is measured for this long after its ramp, or for as long as these events last.
MEASURED_SECONDS = 60
MEASURED_EVENTS = 400
CHANGE_SECONDS = 30
ADAPTATION_SECONDS = 60
BATCH_SIZE = 5
# The response time of a `slowed` receiver before it slows down.
QUICK_SECONDS = 0.1
DOWN_SECONDS = {"restart": 0.3, "outage": 2}
OPTIONS = {
    "batches": {"batch": {"max_events": BATCH_SIZE, "max_seconds": 1}},
    "receipts": {"receipts": True},
    "short_timeout": {"policy_overrides": {"total_timeout": 2}},
    "gateway_10": {"policy_overrides": {"total_timeout": 60}},
    "long_timeout": {"policy_overrides": {"total_timeout": 60}},
    "subject": {"ordering": "subject"},
}


class Simulation:
    def __init__(self, cell, monkeypatch):
        self._cell = cell
        self._sender = Sender(install_clock(monkeypatch), processes=cell.processes, slots=cell.slots)
        self._event_numbers = count()
        self._emitted_at = {}

    def run(self):
        """Send the cell's events, and return a summary of the receiver's log."""
        if self._cell.variant in NEIGHBORS:
            return self._run_beside_backlogs()
        pool = self._add_receiver("acme", self._cell, is_new=self._cell.variant == "new")
        return self._run_backlog(pool) if self._cell.per_second == BACKLOG else self._run_steadily(pool)

    def _add_receiver(self, tenant, cell, *, is_new=False):
        url = f"https://hooks.customer.com/{tenant}"
        stated = {"min_in_flight": cell.min_in_flight} if cell.min_in_flight else {}
        endpoints.create(url, ["order.*"], tenant=tenant, **OPTIONS.get(cell.variant, {}), **stated)
        if cell.variant == "upgraded":  # Earlier releases have stored this limit for most endpoints.
            EndpointState.objects.update(window=MAX_IN_FLIGHT)
        for index in range(0 if is_new else LIGHT_EVENTS):
            self._emit_at(index * LIGHT_INTERVAL_SECONDS, tenant)
        self._sender.pools[url] = Pool(cell)
        return self._sender.pools[url]

    def _emit_at(self, at, tenant, size=1):
        self._sender.call_at(
            at, partial(self._emit, tenant, [next(self._event_numbers) for _ in range(size)])
        )

    def _emit(self, tenant, events):
        self._emitted_at |= dict.fromkeys(events, self._sender.now)
        items = [
            {"type": "order.paid", "data": {"n": n}, "tenant": tenant, "owner": ("order", n % 100)}
            for n in events
        ]
        for first in range(0, len(items), 500):
            emit_many(items[first : first + 500])
        inline.fan_out()
        self._sender.read_poll_time()

    def _run_backlog(self, pool):
        cell = self._cell
        time_factor, worker_factor = CHANGES.get(cell.variant, (1, 1))
        first_rate = min(TENANT_RATE, (cell.workers or MAX_IN_FLIGHT) / cell.mean_seconds)
        rate = first_rate * worker_factor / time_factor
        ramp_seconds = RAMP_RESPONSES * cell.mean_seconds
        early_requests = ramp_seconds * rate
        counted_from = 0
        if cell.variant in CHANGES:
            change_at = START_AT + CHANGE_SECONDS
            self._sender.call_at(change_at, partial(pool.change, time_factor, worker_factor, change_at))
            ramp_seconds = CHANGE_SECONDS + ADAPTATION_SECONDS
            early_requests = CHANGE_SECONDS * first_rate + ADAPTATION_SECONDS * rate
            counted_from = START_AT + ramp_seconds
        seconds = min(MEASURED_SECONDS, MEASURED_EVENTS / rate)
        requests = math.ceil(1.2 * (early_requests + seconds * rate)) + 30
        if cell.variant in DOWN_SECONDS:  # The failed events return later, so the backlog needs more.
            down_until = START_AT + 1 + DOWN_SECONDS[cell.variant]
            self._sender.call_at(START_AT + 1, partial(setattr, pool, "down_until", down_until))
            requests += 100
        self._emit_at(START_AT, "acme", requests * (BATCH_SIZE if cell.variant == "batches" else 1))
        start = START_AT + ramp_seconds
        # An event without a receipt would be repeated. Slow receivers are measured without their retries.
        is_cut_off = cell.variant == "receipts" or cell.mean_seconds > 5
        self._sender.run(until=start + seconds if is_cut_off else math.inf)
        # The timeouts just after a change cause retries later.
        useful_requests = pool.log if cell.variant in CHANGES else pool.list_first_requests()
        busy_seconds = sum(
            max(0, min(entry.ended_at, start + seconds) - max(entry.started_at, start))
            for entry in useful_requests
        )
        share = busy_seconds / (seconds * rate * cell.mean_seconds * time_factor)
        return self._summarize(pool, counted_from=counted_from, share=round(share, 2))

    def _run_steadily(self, pool):
        cell = self._cell
        if cell.variant.startswith(("hang", "flaky")):
            share = 0.02 if cell.variant == "flaky" else int(cell.variant.split("_")[1]) / 100
            self._sender.call_at(START_AT - 1, partial(setattr, pool, "hang_share", share))
        if cell.variant == "throttled":
            self._sender.call_at(START_AT + 5, partial(setattr, pool, "down_until", START_AT + 8))
        if cell.variant == "slowed":
            pool.change(QUICK_SECONDS / cell.mean_seconds, 1, 0)
            self._sender.call_at(START_AT + 10, partial(pool.change, 1, 1, START_AT + 10))
        # Light traffic gets as many events as it needs to meet a series of slow responses.
        seconds = max(10, 30 * cell.mean_seconds, 60 * (cell.variant != "plain"), 100 / cell.per_second)
        random = Random(cell.seed)
        at = START_AT
        while at < START_AT + seconds:
            self._emit_at(at, "acme")
            at += random.expovariate(cell.per_second)
        self._sender.run()
        return self._summarize(pool, late_from=START_AT + 0.9 * seconds)

    def _run_beside_backlogs(self):
        """Send bursts of four events to one endpoint while ten other tenants have backlogs."""
        for number in range(10):
            self._add_receiver(f"busy{number}", self._cell)
            self._emit_at(START_AT + number / 2, f"busy{number}", 150 if self._cell.slots == 256 else 300)
        seconds = "0.05" if self._cell.variant == "fast_neighbor" else self._cell.seconds
        is_new = self._cell.variant == "new_neighbor"
        pool = self._add_receiver("acme", Cell(UNLIMITED, seconds), is_new=is_new)
        for offset in (10.5, 12.3, 14.7):
            self._emit_at(START_AT + offset, "acme", 4)
        self._sender.run(until=START_AT + 20)
        assert sum(entry.arrived_at > START_AT for entry in pool.log) == 12, f"{self._cell} is starved"
        return self._summarize(pool)

    def _summarize(self, pool, *, counted_from=0, late_from=math.inf, share=0.0):
        first_arrivals = {event: entry.arrived_at for entry in reversed(pool.log) for event in entry.events}
        arrivals = Counter(event for entry in pool.log for event in entry.events)
        waits = {
            event: at - self._emitted_at[event]
            for event, at in first_arrivals.items()
            if event not in pool.hung and not share
        }
        late_waits = [wait for event, wait in waits.items() if self._emitted_at[event] >= late_from]
        return Outcome(
            timeouts=sum(entry.is_timed_out for entry in pool.log if entry.arrived_at >= counted_from),
            duplicates=sum(
                times - 1 for event, times in arrivals.items() if first_arrivals[event] >= counted_from
            ),
            share=share,
            max_wait=round(max(waits.values(), default=0), 1),
            last_wait=round(min(late_waits, default=0), 1),
            rejections=pool.rejections,
        )
