"""Worker processes that run the real pipeline, with requests that take simulated time."""

import heapq
import math
from functools import partial
from itertools import count

from django.db.models import Min

from tests.receivers.simulation import MIN_STEP_SECONDS, START, iter_send_steps
from tests.week.clock import MONOTONIC_START
from webhooks_app.models import EndpointState
from webhooks_app.pipeline.lease.claim import claim_deliveries
from webhooks_app.pipeline.scheduling.admission import Capacity
from webhooks_app.pipeline.scheduling.scheduler_state import SchedulerState
from webhooks_app.pipeline.sending.in_flight import prepare_sending
from webhooks_app.pipeline.sending.send import ConfigCache
from webhooks_app.worker.recorder import Recorder

# The pause between two passes.
PAUSE_SECONDS = 0.01


class Process:
    def __init__(self, slots):
        self.recorder = Recorder("default")
        self.configs = ConfigCache()
        self.capacity = Capacity(slots, slots // 2, reserved_slots=slots // 16)


class Sender:
    """Sends to the receivers in `pools`, whose keys are their URLs."""

    def __init__(self, clock, *, processes, slots):
        self.pools = {}
        self._clock = clock
        self._processes = [Process(slots) for _ in range(processes)]
        self._pass_numbers = count()
        self._calls = []
        self._call_numbers = count()
        self._passed_at = 0.0
        self._poll_at = math.inf
        SchedulerState().activate()

    @property
    def now(self):
        return self._clock.ahead.total_seconds()

    def call_at(self, at, function):
        heapq.heappush(self._calls, (at, next(self._call_numbers), function))

    def run(self, until=math.inf):
        while (next_at := self._get_next_time()) < until:
            self._clock.advance(seconds=max(MIN_STEP_SECONDS, next_at - self.now))
            while self._calls and self._calls[0][0] <= self.now:
                heapq.heappop(self._calls)[2]()
            for process in self._processes:
                for endpoint, _ in process.recorder.take_finished_groups():
                    process.capacity.release(endpoint)
                if process.recorder.record_due_results():
                    self.read_poll_time()
            if self._poll_at <= self.now:
                self._claim(self._processes[next(self._pass_numbers) % len(self._processes)])

    def read_poll_time(self):
        next_at = EndpointState.objects.aggregate(at=Min("next_at"))["at"]
        seconds = math.inf if next_at is None else (next_at - START).total_seconds()
        self._poll_at = max(seconds + MIN_STEP_SECONDS, self._passed_at + PAUSE_SECONDS)

    def _get_next_time(self):
        record_at = min(process.recorder.get_due_time() for process in self._processes) - MONOTONIC_START
        return min(self._poll_at, record_at, self._calls[0][0] if self._calls else math.inf)

    def _claim(self, process):
        self._passed_at = self.now
        lease = claim_deliveries("default", process.capacity, self._clock.now())
        if lease.groups:
            in_flight = prepare_sending("default", lease, process.configs)
            process.recorder.add(in_flight)
            for group in lease.groups:
                process.capacity.acquire(lease.endpoints[group[0].endpoint_id])
            for steps in iter_send_steps(in_flight, process.configs):
                self._continue(steps, None)
        self.read_poll_time()

    def _continue(self, steps, result):
        """Give a send group the result of its last request, and start its next one."""
        try:
            request = steps.send(result)
        except StopIteration:
            return
        result = self.pools[request.url].respond(request, self.now)
        self.call_at(self.now + result.duration_ms / 1000, partial(self._continue, steps, result))
