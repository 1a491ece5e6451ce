"""After any operation, an ordering group's oldest pending delivery is scheduled and goes first."""

from collections import defaultdict
from collections.abc import Callable, Iterator
from contextlib import suppress
from datetime import timedelta
from typing import Any

import pytest
from django.db import transaction
from django.utils import timezone
from hypothesis import given, settings
from hypothesis import strategies as st

from tests.support.pipeline.driving import ALIAS, claim, send
from tests.support.pipeline.fixtures import Clock
from tests.support.pipeline.ordered import check_lanes, emit_owned, ordered
from tests.support.pipeline.receiver import OK, Receiver, headers_of, reply
from webhooks_app.actions.deliveries.cancel import FinalState, finish_pending_batch
from webhooks_app.core.states import CANCELLED, AttemptResult
from webhooks_app.db.transactions import run_transaction
from webhooks_app.models import Delivery, EndpointState
from webhooks_app.models.delivery import BULK
from webhooks_app.net.request import Request
from webhooks_app.pipeline.deliveries import requeue
from webhooks_app.pipeline.sending import manual
from webhooks_app.pipeline.work import Lease
from webhooks_app.worker import inline

pytestmark = pytest.mark.django_db

ABORT = reply(400, webhook_delivery="abort-message")
RESPONSES = {"ok": OK, "fail": reply(500), "abort": ABORT, "hold": reply(503, retry_after="7")}


class Model:
    """A model of an endpoint, its active leases and the deliveries that may be sent next."""

    def __init__(self, ordering: str, receiver: Receiver, clock: Clock) -> None:
        self.clock = clock
        self.endpoint = ordered(ordering, policy_overrides={"waits": [30, 30], "jitter": 0})
        self.out: list[Lease] = []
        self.moods: Iterator[str] = iter(())
        self.sent: list[int] = []
        self.wrong: list[str] = []
        receiver.always(self.endpoint, self.receive)

    @property
    def now(self) -> Any:
        return timezone.now() + self.clock.ahead

    def receive(self, request: Request) -> AttemptResult:
        """Assert that the delivery is next in its ordering group, allowing for sent but unrecorded ones."""
        row = Delivery.objects.get(event__public_id=headers_of(request)["webhook-id"])
        rows = Delivery.objects.filter(lane=row.lane, state="pending").exclude(pk__in=self.sent)
        first = rows.order_by("position").first()
        if first is None or first.pk != row.pk:
            self.wrong.append(f"{row} was sent instead of {first}")
        response = RESPONSES[next(self.moods, "ok")]
        if response.ok:
            self.sent.append(row.pk)
        return response

    def emit(self, owner: str, count: int) -> None:
        emit_owned(self.endpoint, owner, count)
        inline.fan_out()

    def claim(self) -> Lease:
        """Take a lease, which must not include deliveries that are in flight or not yet due."""
        pending = Delivery.objects.filter(state="pending")
        busy = set(pending.filter(lease_until__gte=self.now).values_list("pk", flat=True))
        early = set(pending.filter(due_at__gt=self.now).values_list("pk", flat=True))
        lease = claim(self.endpoint)
        taken = {each.id for each in (*lease.deliveries, *lease.lost)}
        assert not taken & busy
        assert not taken & early
        return lease

    def lease(self) -> None:
        lease = self.claim()
        if lease.deliveries or lease.lost:
            self.out.append(lease)

    def work(self, behaviors: list[str]) -> None:
        """Lease, send and record in one step."""
        self._end(self.claim(), behaviors)

    def finish(self, which: int, behaviors: list[str]) -> None:
        if self.out:
            self._end(self.out.pop(which % len(self.out)), behaviors)

    def _end(self, lease: Lease, behaviors: list[str]) -> None:
        self.sent.clear()
        self.moods = iter(behaviors)
        # A worker whose lease has expired neither sends nor records.
        send(lease, stopping=lease.until < self.now)()

    def wait(self, seconds: int) -> None:
        self.clock.advance(seconds=seconds)

    def switch(self, name: str) -> None:
        timestamp = timezone.now()
        values: dict[str, Any] = {
            "pause": {"paused_at": timestamp},
            "disable": {"enabled": False},
            "open": {"paused_at": None, "enabled": True, "hold_until": None},
        }[name]
        EndpointState.objects.update(**values)

    def some(self, which: int, **values: Any) -> Delivery | None:
        rows = list(Delivery.objects.filter(**values).order_by("position"))
        return rows[which % len(rows)] if rows else None

    def cancel(self, which: int) -> None:
        if row := self.some(which, state="pending"):
            finish_pending_batch(row.endpoint_id, FinalState(CANCELLED), only=[row.pk])

    def expire(self, which: int) -> None:
        if row := self.some(which, state="pending"):
            Delivery.objects.filter(pk=row.pk).update(expires_at=self.now + timedelta(seconds=20))

    def replay(self, which: int) -> None:
        row = self.some(which)
        if row and row.state != "pending":
            queue_items = [requeue.QueueItem.from_event(row.event, row.endpoint.ordering, row.pk)]
            self._move(row, lambda tx: _queue(tx, row.endpoint_id, queue_items, self.now))

    def restart(self, which: int) -> None:
        if row := self.some(which, state="pending"):
            waiting = [requeue.PendingDelivery(row.pk, row.lane)]
            self._move(row, lambda tx: requeue.restart(tx, row.endpoint_id, waiting, self.now))

    def resend(self, which: int, behavior: str) -> None:
        """Resend a delivery, which bypasses the schedule and the ordering."""
        row = self.some(which)
        if row is None:
            return
        self.moods = iter([behavior])
        wrong = list(self.wrong)
        with suppress(manual.InFlightError):
            manual.send_now(row.pk)
        self.wrong = wrong

    def _move(self, row: Delivery, work: Callable[[Any], object]) -> None:
        with transaction.atomic():
            EndpointState.objects.select_for_update().get(pk=row.endpoint_id)
            run_transaction(ALIAS, work)

    def check(self) -> None:
        check_lanes()
        assert not self.wrong
        rows = Delivery.objects.filter(lease_token__isnull=False, lease_until__gte=self.now)
        tokens = defaultdict(set)
        for row in rows:
            tokens[row.endpoint_id, row.lane].add(row.lease_token)
        assert all(len(each) == 1 for each in tokens.values()), "a lane is out twice"

    def settle(self) -> None:
        """Finish all deliveries with a healthy receiver."""
        self.switch("open")
        self.out.clear()
        leases = 0
        for _ in range(6):
            self.clock.advance(seconds=40)
            while (lease := self.claim()).deliveries or lease.lost or lease.has_more:
                self._end(lease, [])
                self.check()
                leases += 1
                assert leases < 500, "it does not come to an end"
        assert not Delivery.objects.filter(state="pending").exists()


def _queue(tx: Any, endpoint_id: int, queue_items: list[requeue.QueueItem], now: Any) -> int:
    return requeue.queue(tx, endpoint_id, queue_items, priority=BULK, now=now, include_delivered=True)


# The lowest values select the heads of ordering groups, where bugs matter most.
which = st.one_of(st.integers(0, 1), st.integers(0, 30))
behavior_names = st.lists(st.sampled_from(["ok", *RESPONSES]), min_size=1, max_size=4)
WORK = st.tuples(st.just("work"), behavior_names)
EMIT = st.tuples(st.just("emit"), st.sampled_from("ab"), st.integers(1, 3))
MOVES = st.one_of(
    WORK,
    WORK,
    EMIT,
    st.tuples(st.just("lease")),
    st.tuples(st.just("finish"), which, behavior_names),
    st.tuples(st.just("wait"), st.sampled_from([8, 31, 60])),
    st.tuples(st.just("switch"), st.sampled_from(["pause", "disable", "open", "open"])),
    st.tuples(st.just("cancel"), which),
    st.tuples(st.just("expire"), which),
    st.tuples(st.just("replay"), which),
    st.tuples(st.just("restart"), which),
    st.tuples(st.just("resend"), which, st.sampled_from(list(RESPONSES))),
)


@pytest.mark.slow
@pytest.mark.parametrize("ordering", ["fifo", "subject"])
@pytest.mark.parametrize("examples", [4, pytest.param(50, marks=pytest.mark.chaos)])
def test_ordering_group_never_stalls_or_reorders(
    examples: int, ordering: str, receiver: Receiver, clock: Clock
):
    """The long variant generates different examples in each run."""

    @settings(max_examples=examples, derandomize=examples == 4)
    @given(moves=st.lists(MOVES, min_size=25, max_size=50))
    def play(moves: list[Any]) -> None:
        clock.ahead = timedelta()
        with transaction.atomic():
            model = Model(ordering, receiver, clock)
            model.emit("a", 3)
            for name, *arguments in moves:
                getattr(model, name)(*arguments)
                model.check()
            model.settle()
            transaction.set_rollback(True)

    play()
