"""Run one cell through the real pipeline, with concurrent requests that take simulated time."""

import heapq
import math
import random
from collections import deque
from datetime import UTC, datetime, timedelta
from itertools import count
from statistics import fmean
from types import SimpleNamespace

from tests.support.plugins.frozen_clock import FrozenClock
from tests.week.clock import MONOTONIC_START, WeekClock
from webhooks_app import endpoints
from webhooks_app.core.retries.policies import PRESETS
from webhooks_app.events import emit_many
from webhooks_app.models import Delivery, EndpointState
from webhooks_app.pipeline.lease.claim import claim_deliveries
from webhooks_app.pipeline.scheduling.admission import Capacity
from webhooks_app.pipeline.scheduling.scheduler_state import SchedulerState
from webhooks_app.pipeline.sending.in_flight import prepare_sending
from webhooks_app.pipeline.sending.send import ConfigCache
from webhooks_app.runtime import ids
from webhooks_app.worker import inline
from webhooks_app.worker.recorder import Recorder

from .outcomes import Outcome
from .receiver import OUTAGE_SECONDS, Receiver

START = datetime(2030, 1, 1, tzinfo=UTC)
SUBJECTS = 25
# A stream has 25 events per second, or lasts a little longer than an outage.
STREAM_EVENTS = 5
STREAM_SECONDS = 0.2
MIN_STEP_SECONDS = 0.001
# Days of probes would take minutes to simulate. During an outage, and while the breaker is open, an idle
# worker therefore sleeps for at least this share of the time since the last event arrived.
IDLE_SHARE = 0.02


def iter_send_steps(in_flight, cache):
    """The simulations also run on releases up to 0.10.0, in which this method takes the cache."""
    arguments = [] if hasattr(cache, "load") else [cache]
    return in_flight.iter_send_steps(*arguments, lambda: False)


def install_clock(monkeypatch):
    """Return a simulated clock. All times, IDs and random numbers are then the same in every run."""
    clock = WeekClock(START)
    columns = FrozenClock()
    columns.now = clock.now
    columns.install(monkeypatch)
    clock.install(monkeypatch)
    random.seed(0)
    monkeypatch.setattr(ids, "os", SimpleNamespace(urandom=random.Random(0).randbytes))
    monkeypatch.setattr(ids, "time", SimpleNamespace(time_ns=lambda: int(clock.now().timestamp() * 1e9)))
    monkeypatch.setattr(ids._sequence.get(), "_last", 0)
    return clock


class Simulation:
    def __init__(self, cell, monkeypatch):
        self._cell = cell
        self._clock = install_clock(monkeypatch)
        self._receiver = Receiver(cell, PRESETS[cell.policy].total_timeout)
        self._recorder = Recorder("default")
        self._configs = ConfigCache()
        self._responses = []
        self._request_numbers = count()
        self._emitted_at = {}
        self._stream = deque()
        self._poll_at = 0.0
        SchedulerState().activate()
        self._endpoint = endpoints.create(
            "https://hooks.customer.com/in",
            ["order.*"],
            tenant="acme",
            policy=cell.policy,
            ordering=cell.ordering,
            batch={"max_events": cell.batch_size, "max_seconds": 1} if cell.batch_size else None,
        ).endpoint
        EndpointState.objects.update(delivered=1, last_success_at=START - timedelta(minutes=1))

    @property
    def _now(self):
        return self._clock.ahead.total_seconds()

    def run(self):
        """Deliver the cell's events until none can still arrive, and return a summary of the log."""
        self._start_traffic()
        while self._receiver.missing and (next_at := self._get_next_time()) < math.inf:
            self._clock.advance(seconds=max(MIN_STEP_SECONDS, next_at - self._now))
            while self._responses and self._responses[0][0] <= self._now:
                _, _, steps, result = heapq.heappop(self._responses)
                self._continue(steps, result)
            if self._recorder.record_due_results():
                list(self._recorder.take_finished_groups())
                self._read_poll_time()
            if self._stream and self._stream[0][0] <= self._now:
                self._emit(self._stream.popleft()[1])
            if self._poll_at <= self._now:
                self._claim()
        if self._receiver.missing:
            assert not Delivery.objects.filter(state="pending").exists(), f"{self._cell} is stuck"
        return self._summarize()

    def _start_traffic(self):
        events = range(self._cell.events)
        if self._cell.traffic == "stream":
            groups = [events[first : first + STREAM_EVENTS] for first in events[::STREAM_EVENTS]]
            interval = 1.1 * OUTAGE_SECONDS / len(groups) if self._cell.receiver == "down" else STREAM_SECONDS
            self._stream.extend((index * interval, group) for index, group in enumerate(groups))
        elif self._cell.traffic == "backlog":
            self._emit(events)
        else:
            endpoints.update(self._endpoint, enabled=False)
            self._emit(events)
            self._clock.advance(seconds=MIN_STEP_SECONDS)
            endpoints.update(self._endpoint, enabled=True)
            endpoints.recover(self._endpoint, since=START)
            inline.run_jobs()
            self._read_poll_time()

    def _emit(self, events):
        for event in events:
            self._emitted_at[event] = self._now
        items = [
            {"type": "order.paid", "data": {"n": n}, "tenant": "acme", "owner": ("order", n % SUBJECTS)}
            for n in events
        ]
        emit_many(items)
        inline.fan_out()
        self._read_poll_time()

    def _get_next_time(self):
        queues = (self._responses, self._stream)
        record_at = self._recorder.get_due_time() - MONOTONIC_START
        return min(self._poll_at, record_at, *(queue[0][0] for queue in queues if queue))

    def _read_poll_time(self):
        ((next_at, breaker),) = EndpointState.objects.values_list("next_at", "breaker")
        self._poll_at = math.inf if next_at is None else (next_at - START).total_seconds() + MIN_STEP_SECONDS
        # Sleeping would stretch the short schedule of `quick` past the end of an outage.
        is_waiting = breaker != "closed" or (
            self._receiver.is_down(self._now) and self._cell.policy != "quick"
        )
        if is_waiting and self._poll_at > self._now + 0.1:
            idle_seconds = IDLE_SHARE * (self._now - self._receiver.last_arrival_at)
            self._poll_at = max(self._poll_at, self._now + idle_seconds)

    def _claim(self):
        lease = claim_deliveries("default", Capacity(256, 128), self._clock.now())
        if lease.groups:
            in_flight = prepare_sending("default", lease, self._configs)
            self._recorder.add(in_flight)
            for steps in iter_send_steps(in_flight, self._configs):
                self._continue(steps, None)
        self._read_poll_time()

    def _continue(self, steps, result):
        """Give a send group the result of its last request, and start its next one."""
        try:
            request = steps.send(result)
        except StopIteration:
            return
        result = self._receiver.respond(request, self._now)
        ends_at = self._now + result.duration_ms / 1000
        heapq.heappush(self._responses, (ends_at, next(self._request_numbers), steps, result))

    def _summarize(self):
        log = self._receiver.log
        accepted = [(event, entry.at) for entry in log if entry.is_accepted for event in entry.events]
        self._check_order([event for event, _ in accepted])
        delays = {event: at - self._emitted_at[event] for event, at in accepted}
        failed = {event for entry in log if not entry.is_accepted for event in entry.events}
        return Outcome(
            lost=len(self._receiver.missing),
            is_disabled=not EndpointState.objects.get().enabled,
            accepted_requests=sum(entry.is_accepted for entry in log),
            failed_requests=sum(not entry.is_accepted for entry in log),
            others_delay=round(fmean([delays[event] for event in delays.keys() - failed] or [0]), 2),
            max_delay=round(max(delays.values(), default=0)),
        )

    def _check_order(self, events):
        assert len(set(events)) == len(events), f"{self._cell} delivers an event twice"
        group_count = {"none": 0, "subject": SUBJECTS, "fifo": 1}[self._cell.ordering]
        for group in range(group_count):
            members = [event for event in events if event % group_count == group]
            assert members == sorted(members), f"{self._cell} delivers out of order"
