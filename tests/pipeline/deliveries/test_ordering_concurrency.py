"""With concurrent workers, requests in an ordering group never overlap or overtake each other."""

import random
import threading
import time
from collections import Counter
from collections.abc import Callable
from typing import Any

import pytest
from django.db import connection

from tests.support.pipeline.driving import (
    check_invariants,
    claim,
    committed,
    in_threads,
    record_with_retries,
    send,
)
from tests.support.pipeline.ordered import Watch, check_lanes, emit_owned, ordered
from tests.support.pipeline.receiver import OK, Receiver, reply
from tests.support.timeouts import TIMEOUT_SECONDS
from webhooks_app.actions.deliveries.cancel import FinalState, finish_pending_batch
from webhooks_app.core.states import CANCELLED, AttemptResult
from webhooks_app.models import Attempt, Delivery, Endpoint, OutboxEntry
from webhooks_app.net.request import Request
from webhooks_app.worker import inline
from webhooks_app.worker.loop import Worker, shut_down

pytestmark = committed

WORKERS = 8
OWNERS = ("a", "b", "c")
QUICK_RETRY = {"waits": [1] * 5, "jitter": 0}


def groups_of(ordering: str, emitted: dict[str, list[str]]) -> dict[str, str]:
    return {
        event_id: "" if ordering == "fifo" else owner for owner, ids in emitted.items() for event_id in ids
    }


def order_of(lane: str) -> list[str]:
    """Return the event IDs of an ordering group, sorted by position."""
    rows = Delivery.objects.filter(lane=lane).select_related("event").order_by("position")
    return [row.event.public_id for row in rows]


def check_order(watch: Watch) -> None:
    """Assert that each group's requests arrived in order, each after the previous one finished."""
    assert watch.overlaps == []
    for lane in Delivery.objects.values_list("lane", flat=True).distinct():
        expected = order_of(lane)
        seen = watch.seen[watch.lanes[expected[0]]]
        # A failed delivery is retried before the next is sent, so equal IDs are consecutive.
        runs = [event_id for index, event_id in enumerate(seen) if not index or seen[index - 1] != event_id]
        assert runs == expected


@pytest.mark.slow
@pytest.mark.pg
@pytest.mark.parametrize("ordering", [pytest.param("fifo", marks=pytest.mark.chaos), "subject"])
def test_eight_workers_never_overlap_and_never_overtake(ordering: str, receiver: Receiver):
    """The workers run independently. Some requests fail and block their ordering group for a second."""
    endpoint = ordered(ordering, policy_overrides=QUICK_RETRY)
    emitted = {owner: emit_owned(endpoint, owner, 60) for owner in OWNERS}
    watch = Watch(groups_of(ordering, emitted), pause=0.001)
    for ids in emitted.values():
        for event_id in random.sample(ids, 1):
            watch.answers[event_id] = [reply(500)]
    receiver.always(endpoint, watch)
    inline.fan_out()
    give_up = time.monotonic() + TIMEOUT_SECONDS

    def work() -> None:
        while Delivery.objects.filter(state="pending").exists():
            assert time.monotonic() < give_up, "it does not come to an end"
            record_with_retries(send(claim(endpoint)))

    in_threads(*[work] * WORKERS)
    check_order(watch)
    check_invariants()
    assert Counter(Attempt.objects.values_list("status", flat=True)) == {"succeeded": 180, "failed": 3}


class Workload:
    """Threads that continuously emit, deliver and cancel."""

    def __init__(self, endpoint: Endpoint) -> None:
        self.endpoint = endpoint
        self.watch = Watch({}, pause=0.0005)
        self.emitted: dict[str, list[str]] = {owner: [] for owner in OWNERS}
        self.done = threading.Event()
        self.deadline = time.monotonic() + TIMEOUT_SECONDS

    def emit(self) -> None:
        for _ in range(15):
            for owner in OWNERS:
                ids = emit_owned(self.endpoint, owner, 4)
                self.emitted[owner] += ids
                self.watch.lanes.update(dict.fromkeys(ids, owner))
                if random.random() < 0.3:
                    self.watch.answers[random.choice(ids)] = [reply(500)]
            inline.fan_out()
        self.done.set()

    def busy(self) -> bool:
        assert time.monotonic() < self.deadline, "it does not come to an end"
        return not self.done.is_set() or Delivery.objects.filter(state="pending").exists()

    def work(self) -> None:
        while self.busy():
            record_with_retries(send(claim(self.endpoint)))

    def cancel(self) -> None:
        while self.busy():
            rows = Delivery.objects.filter(state="pending").order_by("?").values_list("pk", flat=True)[:1]
            finish_pending_batch(self.endpoint.pk, FinalState(CANCELLED), only=list(rows))
            with connection.cursor() as cursor:
                cursor.execute(_HEADLESS)
                assert cursor.fetchall() == []
            time.sleep(0.02)


@pytest.mark.slow
@pytest.mark.pg
def test_ordering_invariant_holds_during_continuous_traffic(receiver: Receiver):
    """The invariant is checked repeatedly while fan-out, six workers and cancellation run."""
    endpoint = ordered("subject", policy_overrides=QUICK_RETRY)
    workload = Workload(endpoint)
    receiver.always(endpoint, workload.watch)
    in_threads(workload.emit, workload.cancel, *[workload.work] * (WORKERS - 2))
    assert workload.watch.overlaps == []
    cancelled = set(Delivery.objects.filter(state="cancelled").values_list("event__public_id", flat=True))
    for owner, emitted in workload.emitted.items():
        seen = list(dict.fromkeys(workload.watch.seen[owner]))
        assert seen == [event_id for event_id in emitted if event_id in set(seen)]
        assert set(emitted) - set(seen) <= cancelled


# Use one statement to get a consistent snapshot.
_HEADLESS = """SELECT lane FROM (SELECT lane, due_at, row_number() OVER (PARTITION BY endpoint_id, lane
ORDER BY position) AS place FROM webhooks_app_delivery WHERE state = 'pending' AND lane IS NOT NULL) AS rows
WHERE place = 1 AND due_at IS NULL"""


@pytest.mark.slow
@pytest.mark.parametrize("ordering", ["fifo", "subject"])
def test_worker_preserves_order_without_periodic_sweep(
    ordering: str, receiver: Receiver, worker: Callable[[], Worker], until: Callable[..., None], monkeypatch
):
    """Recording a send group schedules the poll for the deliveries that arrived while it was in flight."""
    monkeypatch.setattr("webhooks_app.worker.loop.run_sweep", lambda *_: None)
    endpoint = ordered(ordering, state__window=4)
    watch = Watch({}, pause=0.002)
    receiver.always(endpoint, watch)
    for count in (10, *[5] * 8):
        for owner in OWNERS:
            watch.emit(endpoint, owner, count, lane="" if ordering == "fifo" else owner)
            worker().wake()
    total = len(watch.lanes)
    until(lambda: Delivery.objects.filter(state="delivered").count() == total)
    check_order(watch)
    check_invariants()


def test_different_owners_are_sent_concurrently(
    receiver: Receiver, worker: Callable[[], Worker], until: Callable[..., None]
):
    endpoint = ordered("subject")
    together = threading.Barrier(len(OWNERS))

    def meet(_: Request) -> AttemptResult:
        together.wait(TIMEOUT_SECONDS)
        return OK

    receiver.always(endpoint, meet)
    ids = {owner: emit_owned(endpoint, owner, 2) for owner in OWNERS}
    worker().wake()
    until(lambda: Delivery.objects.filter(state="delivered").count() == 6)
    assert sorted(receiver.ids()[:3]) == sorted(mine[0] for mine in ids.values())


def test_stopping_worker_releases_unsent_deliveries(
    receiver: Receiver, worker: Callable[[], Worker], until: Callable[..., None]
):
    endpoint = ordered("fifo")
    watch = Watch({})
    receiver.script(endpoint, lambda request: worker().stop() or watch(request))
    receiver.always(endpoint, watch)
    ids = watch.emit(endpoint, "a", 40)
    worker().wake()
    until(lambda: watch.seen[""])
    assert shut_down(TIMEOUT_SECONDS)
    sent = Delivery.objects.filter(state="delivered").count()
    assert sent == len(watch.seen[""]) == 1
    left = Delivery.objects.filter(state="pending")
    assert set(left.values_list("attempts", "lapses", "lease_token")) == {(0, 0, None)}
    check_lanes()
    inline.deliver([endpoint.pk])
    assert watch.seen[""] == ids


def test_an_outbox_with_many_owners_is_fanned_out_in_their_order(receiver: Receiver):
    """Each owner's events follow their sequence numbers, however the owners' commits interleave."""
    endpoint = ordered("subject")
    for _ in range(5):
        for owner in random.sample(OWNERS, len(OWNERS)):
            emit_owned(endpoint, owner, random.randint(1, 4))
    inline.fan_out()
    inline.deliver([endpoint.pk])
    entries = {each.event_id: each for each in OutboxEntry.objects.all()}
    for owner in OWNERS:
        mine = [entries[one].sequence for one in receiver.ids() if entries[one].owner_id == owner]
        assert mine == list(range(1, len(mine) + 1))
    assert not Delivery.objects.exclude(state="delivered").exists()


def test_endpoints_with_different_ordering_modes_get_same_events(receiver: Receiver):
    endpoints: dict[str, Endpoint] = {
        ordering: ordered(ordering, tenant_id="acme") for ordering in ("none", "fifo", "subject")
    }
    ids = [event_id for owner in OWNERS * 3 for event_id in emit_owned(endpoints["none"], owner)]
    inline.fan_out()
    inline.deliver([each.pk for each in endpoints.values()])
    assert receiver.ids(endpoints["fifo"]) == ids
    for endpoint in endpoints.values():
        assert sorted(receiver.ids(endpoint)) == sorted(ids)
    lanes: dict[str, Any] = {
        name: set(Delivery.objects.filter(endpoint=each).values_list("lane", flat=True))
        for name, each in endpoints.items()
    }
    assert (lanes["none"], lanes["fifo"], len(lanes["subject"])) == ({None}, {""}, 3)
