"""The rules of the worker's loop, one iteration at a time, in simulated time and without a database."""

import math
from collections import deque
from datetime import UTC, datetime, timedelta
from types import SimpleNamespace
from uuid import uuid4

import pytest

from webhooks_app.db import reconnect
from webhooks_app.pipeline.fan_out.batch import FanOutResult
from webhooks_app.pipeline.record.endpoints import Recorded
from webhooks_app.pipeline.scheduling.admission import Capacity
from webhooks_app.pipeline.work import Lease
from webhooks_app.worker import loop, polling, recorder, schedule, throttle
from webhooks_app.worker.schedule import SharedTimes

DATABASE_START = datetime(2026, 1, 1, tzinfo=UTC)
POLL_SECONDS = 1.7
PAUSE_SECONDS = 0.025
MAX_ITERATIONS = 1_000
ENDPOINT = SimpleNamespace(tenant_id="a", partner_id=None, slot_owner=("a", None), is_new_or_slow=False)


def build_lease(**fields):
    return Lease(token=uuid4(), claimed_at=DATABASE_START, until=DATABASE_START, monotonic_start=0, **fields)


class Stage:
    """Stands in for the clock, the senders and the database, and lists the steps that a worker takes.

    Attributes:
        poll_time: when an endpoint is due, as its state row says.
        batches: the results of the next fan-outs. A poll finds pending events while there are any.
        is_late: whether the pending events are late.
        poll_errors: the errors of the next polls.
        reports: what the next recording returns.
    """

    max_requests = 256

    def __init__(self, monkeypatch):
        self.now = 1_000.0
        self.steps = []
        self.poll_time = None
        self.batches = deque()
        self.is_late = True
        self.poll_errors = deque()
        self.reports = []
        self.busy_until = -math.inf
        self.on_claim = lambda: None
        self.fan_out_claim = None
        self._is_woken = False
        for module in (loop, schedule, recorder, throttle, reconnect):
            monkeypatch.setattr(module, "time", SimpleNamespace(monotonic=lambda: self.now))
        monkeypatch.setattr(loop.Worker, "_run", lambda _: None)
        monkeypatch.setattr(loop, "build_senders", lambda: self)
        monkeypatch.setattr(loop, "close_broken_connections", lambda: None)
        monkeypatch.setattr(loop, "refresh_connections", lambda: None)
        monkeypatch.setattr(loop, "run_sweep", lambda *_: None)
        monkeypatch.setattr(loop, "may_take_work", lambda: True)
        monkeypatch.setattr(polling, "poll_database", self._poll)
        monkeypatch.setattr(loop, "has_late_entries", lambda *_: self.is_late)
        monkeypatch.setattr(loop, "fan_out_batch", self._fan_out)
        monkeypatch.setattr(loop, "claim_deliveries", self._claim)
        monkeypatch.setattr(recorder.Recorder, "record_due_results", lambda _: self._record())
        monkeypatch.setattr(recorder.Recorder, "get_busy_time", lambda _: self.busy_until)

    @property
    def database_time(self):
        return DATABASE_START + timedelta(seconds=self.now)

    def wake(self):
        self._is_woken = True

    def wait(self, seconds):
        if not self._is_woken:
            self.now += seconds
        self._is_woken = False

    def catch_up(self, get_record_time):
        return iter(())

    def _poll(self, alias, since, outages):
        self.steps.append(("poll", self.now))
        if self.poll_errors:
            raise self.poll_errors.popleft()
        is_visible = self.poll_time is not None and self.poll_time >= since
        outboxes = [alias] if self.batches else []
        return polling.PollResult(self.database_time, self.poll_time if is_visible else None, outboxes)

    def _fan_out(self, alias, source, claim):
        self.steps.append(("fan out", self.now))
        self.fan_out_claim = claim
        return self.batches.popleft() if self.batches else FanOutResult()

    def _claim(self, *args, **kwargs):
        self.steps.append(("claim", self.now))
        self.poll_time = None
        self.on_claim()
        return build_lease(endpoints={1: ENDPOINT})

    def _record(self):
        reports, self.reports = self.reports, []
        return reports

    def run_pass(self, worker):
        """Run the loop until it has made a pass. Return the seconds that it waited, and the pass's steps."""
        started_at = self.now
        self.steps = []
        for _ in range(MAX_ITERATIONS):
            worker._run_once()
            if self.steps:
                return round(self.steps[0][1] - started_at, 6), [name for name, _ in self.steps]
        raise AssertionError("The worker makes no pass.")


@pytest.fixture
def stage(monkeypatch):
    return Stage(monkeypatch)


@pytest.fixture
def worker(stage):
    """Provide a worker that has just found nothing to do."""
    idle_worker = loop.Worker(poll_seconds=POLL_SECONDS)
    assert stage.run_pass(idle_worker) == (0, ["poll"])
    return idle_worker


def test_worker_with_wrong_keys_neither_spins_nor_checks_for_each_event(stage, worker, monkeypatch):
    checks = []
    monkeypatch.setattr(loop, "may_take_work", lambda: checks.append(stage.now) or len(checks) > 2)
    stage.now += loop.SWEEP_INTERVAL_SECONDS
    stage.batches.append(sent(1))
    worker.wake_for_events()
    passes = [stage.run_pass(worker) for _ in range(3)]
    assert [steps for _, steps in passes] == [["poll"], ["poll"], ["poll", "fan out"]]
    assert all(seconds >= loop.SWEEP_INTERVAL_SECONDS for seconds, _ in passes[1:])
    fan_out(stage, worker, sent(1))
    assert len(checks) == 3


def test_idle_worker_checks_its_keys_only_before_it_takes_work(stage, worker, monkeypatch):
    checks = []
    monkeypatch.setattr(loop, "may_take_work", lambda: bool(checks.append(stage.now)))
    while stage.now < 3 * loop.SWEEP_INTERVAL_SECONDS:
        stage.run_pass(worker)
    assert not checks
    stage.poll_time = stage.database_time
    assert stage.run_pass(worker)[1] == ["poll"]
    assert len(checks) == 1


def fan_out(stage, worker, batch):
    """Wake the worker for a batch of events, and run the pass."""
    stage.batches.append(batch)
    worker.wake_for_events()
    return stage.run_pass(worker)


def sent(events):
    """Return the result of a fan-out that has claimed all of its deliveries."""
    return FanOutResult(events=events, endpoint_ids={1}, lease=build_lease())


@pytest.mark.parametrize("has_dead_rows", [False, True])
def test_worker_fans_out_before_it_claims_due_endpoints(stage, worker, monkeypatch, has_dead_rows):
    monkeypatch.setattr(type(worker._scheduler), "has_many_dead_rows", lambda *_: has_dead_rows)
    stage.poll_time = stage.database_time
    stage.batches.append(sent(1))
    worker.wake()
    assert stage.run_pass(worker)[1] == ["poll", "fan out", "claim"]
    assert (stage.fan_out_claim is not None) == has_dead_rows


def test_due_retries_get_a_turn_although_new_events_could_take_every_slot(stage, worker, monkeypatch):
    def take_all_slots(alias, source, claim):
        if claim is not None:
            worker._capacity.slots = 0
        return sent(1)

    monkeypatch.setattr(type(worker._scheduler), "has_many_dead_rows", lambda *_: True)
    monkeypatch.setattr(loop, "fan_out_batch", take_all_slots)
    stage.batches.append(sent(1))
    claim_count = 0
    for _ in range(6):
        stage.poll_time = stage.database_time
        worker._capacity.slots = 1
        worker.wake()
        claim_count += "claim" in stage.run_pass(worker)[1]
    assert claim_count == 3


def test_due_retries_get_a_turn_although_new_events_could_take_the_owners_share(stage, worker, monkeypatch):
    def fill_share(alias, source, claim):
        while claim is not None and worker._capacity.has_slot_for(ENDPOINT):
            worker._capacity.acquire(ENDPOINT)
        return sent(1)

    monkeypatch.setattr(type(worker._scheduler), "has_many_dead_rows", lambda *_: True)
    monkeypatch.setattr(loop, "fan_out_batch", fill_share)
    stage.batches.append(sent(1))
    had_slot = []
    stage.on_claim = lambda: had_slot.append(worker._capacity.has_slot_for(ENDPOINT))
    for _ in range(6):
        stage.poll_time = stage.database_time
        worker._capacity = Capacity.for_worker(stage.max_requests)
        worker.wake()
        stage.run_pass(worker)
    assert had_slot == [False, True] * 3


def test_idle_worker_polls_at_its_interval(stage, worker):
    assert stage.run_pass(worker) == (POLL_SECONDS, ["poll"])


def test_idle_worker_polls_when_an_endpoint_is_due(stage, worker):
    stage.poll_time = stage.database_time + timedelta(seconds=POLL_SECONDS + 0.5)
    assert stage.run_pass(worker) == (POLL_SECONDS, ["poll"])
    assert stage.run_pass(worker) == (0.5, ["poll", "claim"])


def test_events_need_no_poll_and_do_not_postpone_the_next(stage, worker):
    stage.now += 1
    assert fan_out(stage, worker, sent(1)) == (0, ["fan out"])
    assert stage.run_pass(worker) == (0.7, ["poll"])


def test_new_events_do_not_overtake_deliveries_that_a_pass_has_left(stage, worker):
    worker.wake()
    for pause in (0, 0.007):
        stage.poll_time = stage.database_time
        batch = FanOutResult(events=1, endpoint_ids={2})
        assert fan_out(stage, worker, batch) == (pause, ["poll", "fan out", "claim"])


def test_new_events_do_not_overtake_deliveries_that_a_fan_out_has_left(stage):
    """The worker's request for a poll does not prevent that, because another process can fulfill it."""
    shared = SharedTimes()
    worker = loop.Worker(poll_seconds=POLL_SECONDS, shared_times=shared)
    other = loop.Worker(poll_seconds=POLL_SECONDS, shared_times=shared)
    stage.run_pass(worker)
    fan_out(stage, worker, FanOutResult(events=1, lease=build_lease(seconds_until_poll=0.001)))
    stage.now += 0.001
    other.wake()
    assert stage.run_pass(other) == (0, ["poll"])
    stage.poll_time = stage.database_time
    assert fan_out(stage, worker, FanOutResult(events=1, endpoint_ids={2}))[1] == ["poll", "fan out", "claim"]


@pytest.mark.parametrize(("events", "pause"), [(1, 0.007), (3, 0.021), (100, PAUSE_SECONDS)])
def test_pause_after_a_fan_out_grows_with_its_size(stage, worker, events, pause):
    fan_out(stage, worker, sent(events))
    assert fan_out(stage, worker, sent(1)) == (pause, ["fan out"])


def test_wake_ups_do_not_repeat_a_blocked_fan_out_without_a_pause(stage, worker):
    blocked = FanOutResult(has_lock=False)
    assert fan_out(stage, worker, blocked) == (0, ["fan out"])
    assert fan_out(stage, worker, blocked) == (0, ["poll", "fan out"])
    assert fan_out(stage, worker, blocked) == (PAUSE_SECONDS, ["poll", "fan out"])


def test_blocked_fan_out_is_repeated_soon_without_a_wake_up(stage, worker):
    stage.batches.append(FanOutResult(has_lock=False))
    assert stage.run_pass(worker) == (POLL_SECONDS, ["poll", "fan out"])
    assert stage.run_pass(worker) == (0.1, ["poll"])


def test_worker_polls_if_another_has_taken_its_events(stage, worker):
    assert fan_out(stage, worker, FanOutResult()) == (0, ["fan out"])
    assert stage.run_pass(worker) == (0, ["poll"])


def test_loop_backs_off_after_errors_although_it_is_woken(stage, worker):
    stage.poll_errors.extend([ValueError()] * 12)
    waits = []
    for _ in range(13):
        worker.wake()
        waits.append(stage.run_pass(worker)[0])
    assert waits[:2] == [0, 0.5]
    assert waits == sorted(waits)
    assert waits[-1] == 5
    worker.wake()
    assert stage.run_pass(worker) == (0, ["poll"])


def test_poll_time_that_is_committed_late_is_found_within_the_sweep_interval(stage, worker):
    stage.poll_time = stage.database_time - timedelta(minutes=1)
    passes = [stage.run_pass(worker)[1] for _ in range(3)]
    assert passes == [["poll"], ["poll"], ["poll", "claim"]]


def test_poll_time_that_is_committed_a_moment_late_is_found_by_the_next_poll(stage, worker):
    stage.poll_time = stage.database_time - timedelta(seconds=0.9)
    worker.wake()
    assert stage.run_pass(worker) == (0, ["poll", "claim"])


def test_lease_locks_only_as_many_endpoints_as_were_needed_to_fill_the_last(stage, worker, monkeypatch):
    """Other workers skip the locked endpoints, so locking all of them would leave those workers idle."""
    limits = []
    sizes = deque([(10, 20), (1, 200), (1, 1), (1, 1)])

    def claim(*args, max_endpoints, **kwargs):
        limits.append(max_endpoints)
        endpoint_count, size = sizes.popleft()
        return build_lease(
            groups=[[SimpleNamespace(endpoint_id=key)] * size for key in range(endpoint_count)]
        )

    monkeypatch.setattr(loop, "claim_deliveries", claim)
    monkeypatch.setattr(worker, "_send", lambda *_: None)
    while sizes:
        stage.poll_time = stage.database_time
        stage.run_pass(worker)
    assert limits == [200, 10, 4, 8]


def test_one_tenant_leaves_a_quarter_of_the_slots_to_others(worker):
    capacity = worker.get_capacity()
    while capacity.has_slot_for(ENDPOINT):
        capacity.acquire(ENDPOINT)
    assert capacity.slots == 64


def test_busy_process_makes_no_pass(stage, worker):
    stage.busy_until = stage.now + 0.1
    worker.wake()
    assert stage.run_pass(worker) == (0.1, ["poll"])


@pytest.mark.parametrize(("has_more", "pause"), [(False, PAUSE_SECONDS), (True, 0)])
def test_full_batch_of_events_skips_the_pause(stage, worker, has_more, pause):
    stage.batches.append(FanOutResult(events=500, has_more=has_more))
    assert stage.run_pass(worker) == (POLL_SECONDS, ["poll", "fan out"])
    assert stage.run_pass(worker) == (pause, ["poll"])


@pytest.mark.parametrize(("due_ids", "pause"), [(set(), PAUSE_SECONDS), ({1}, 0)])
def test_endpoint_that_recording_has_freed_skips_the_pause(stage, worker, due_ids, pause):
    stage.poll_time = stage.database_time
    stage.run_pass(worker)
    stage.reports = [Recorded(build_lease(), seconds_until_poll=0, due_ids=due_ids)]
    stage.wake()
    assert stage.run_pass(worker) == (pause, ["poll"])


def test_concurrent_idle_pass_does_not_postpone_a_process_that_has_work(stage):
    shared = SharedTimes()
    worker = loop.Worker(poll_seconds=POLL_SECONDS, shared_times=shared)
    other = schedule.Schedule(shared)
    stage.poll_time = stage.database_time
    stage.on_claim = other.start_pass
    assert stage.run_pass(worker) == (0, ["poll", "claim"])
    other.finish_pass(has_found_work=False, has_backlog=False, idle_seconds=POLL_SECONDS)
    assert stage.run_pass(worker) == (PAUSE_SECONDS, ["poll"])


@pytest.fixture
def standby(stage, worker):
    """Provide a worker that has missed the lock, while no event is late."""
    stage.is_late = False
    assert fan_out(stage, worker, FanOutResult(has_lock=False))[1] == ["fan out"]
    assert stage.run_pass(worker)[1] == ["poll"]
    assert worker.is_standing_by
    return worker


def test_standby_watches_pending_events_until_they_are_late(stage, standby):
    assert fan_out(stage, standby, sent(1))[1] == ["poll"]
    assert stage.run_pass(standby) == (0.2, ["poll"])
    stage.is_late = True
    assert stage.run_pass(standby) == (0.2, ["poll", "fan out"])
    assert not standby.is_standing_by


def test_standby_returns_to_its_regular_polls_if_another_worker_took_the_events(stage, standby):
    standby.wake_for_events()
    assert stage.run_pass(standby)[1] == ["poll"]
    assert stage.run_pass(standby) == (POLL_SECONDS, ["poll"])
    assert standby.is_standing_by


def test_standby_claims_a_delivery_when_it_is_due(stage, standby):
    stage.poll_time = stage.database_time + timedelta(seconds=0.05)
    assert fan_out(stage, standby, sent(1))[1] == ["poll"]
    assert stage.run_pass(standby) == (0.05, ["poll", "claim"])


def test_worker_that_only_polls_does_not_stand_by(stage, worker):
    stage.batches.append(FanOutResult(has_lock=False))
    worker.wake()
    assert stage.run_pass(worker)[1] == ["poll", "fan out"]
    assert not worker.is_standing_by


def test_worker_with_several_outboxes_does_not_stand_by(stage, worker, settings):
    settings.WEBHOOKS = settings.WEBHOOKS | {"OUTBOX_DATABASES": ["default", "second"]}
    assert fan_out(stage, worker, FanOutResult(has_lock=False))[1] == ["fan out"]
    assert not worker.is_standing_by
