"""Strict ordering (`fifo`) sends one request at a time, oldest first.

The head is the oldest pending delivery of an ordering group. A failing head blocks the deliveries behind it,
which use no attempts while they wait. A send group is a run of deliveries that are leased together.
"""

import threading
from collections.abc import Callable
from datetime import timedelta
from typing import Any

import pytest
from django.utils import timezone

from tests.support.pipeline.driving import (
    ALIAS,
    attempt,
    attempts_of,
    check_invariants,
    claim,
    due_endpoint_ids,
    run_pipeline,
    seconds_until_poll,
    send,
    send_group,
    waiting,
)
from tests.support.pipeline.factories import emit_for
from tests.support.pipeline.fixtures import Clock
from tests.support.pipeline.ordered import check_lanes, crowd, ids_of, ordered, send_groups_of
from tests.support.pipeline.receiver import OK, TIMEOUT, Receiver, reply
from tests.support.timeouts import TIMEOUT_SECONDS
from webhooks_app.db.transactions import run_transaction
from webhooks_app.models import Delivery, Endpoint, Event
from webhooks_app.models.delivery import BULK
from webhooks_app.pipeline.deliveries import requeue
from webhooks_app.pipeline.deliveries.ordering import MAX_GROUP_SIZE
from webhooks_app.pipeline.sending.in_flight import load_payloads, prepare_sending
from webhooks_app.pipeline.sending.send import ConfigCache
from webhooks_app.worker import inline

pytestmark = pytest.mark.django_db

ABORT = reply(400, webhook_delivery="abort-message")


def expire_leases(clock: Clock) -> None:
    clock.advance(seconds=31)


def facts(rows: list[Delivery], *names: str) -> list[Any]:
    found = {row["pk"]: row for row in Delivery.objects.values("pk", *names)}
    return [tuple(found[row.pk][name] for name in names) for row in rows]


@pytest.mark.django_db(databases=["default", "second"])
@pytest.mark.parametrize("is_size_known", [True, False])
def test_large_bodies_are_not_preloaded_for_whole_send_group(receiver: Receiver, configure, is_size_known):
    """A send group of fifty could hold 12 MB while its first request hangs, and a process has hundreds."""
    configure(OUTBOX_DATABASES=["default", "second"])
    endpoint = ordered("fifo")
    refs = emit_for(endpoint, 9, data={"text": "x" * 100_000}, using="second")
    inline.fan_out()
    if not is_size_known:
        Event.objects.update(body_bytes=None)
    lease = claim(endpoint)
    assert len(lease.deliveries) == (3 if is_size_known else 9)
    assert 300_000 < sum(len(each.body or b"") for each in load_payloads(ALIAS, lease).values()) < 400_000
    send(lease)()
    assert len(receiver.requests) == 3
    assert not Delivery.objects.exclude(lease_token=None).exists()
    inline.deliver([endpoint.pk])
    assert receiver.ids() == [ref.id for ref in refs]
    assert set(Delivery.objects.values_list("attempts", "state")) == {(1, "delivered")}


@pytest.mark.once
def test_only_one_send_group_is_in_flight(receiver: Receiver):
    endpoint = ordered("fifo")
    rows = waiting(endpoint, 2 * MAX_GROUP_SIZE + 7)
    keys = [row.pk for row in rows]
    for start in (0, MAX_GROUP_SIZE, 2 * MAX_GROUP_SIZE):
        lease = claim(endpoint)
        assert send_groups_of(lease) == [keys[start : start + MAX_GROUP_SIZE]]
        assert not claim(endpoint).deliveries
        check_lanes()
        send(lease)()
    assert receiver.ids() == ids_of(rows)
    check_invariants()


def test_lowest_position_is_sent_first_regardless_of_due_time():
    endpoint = ordered("fifo")
    rows = waiting(endpoint, 4)
    now = timezone.now()
    for hours, row in enumerate(rows):
        Delivery.objects.filter(pk=row.pk).update(due_at=now - timedelta(hours=hours))
    assert send_groups_of(claim(endpoint)) == [[row.pk for row in rows]]


def test_failing_head_blocks_later_deliveries_without_using_their_attempts(receiver: Receiver, clock: Clock):
    endpoint = ordered("fifo")
    rows = waiting(endpoint, 6)
    receiver.script(endpoint, OK, OK, reply(500))
    recorded = attempt(endpoint)
    assert (len(recorded.attempts), recorded.released) == (3, 3)
    assert facts(rows, "state", "attempts", "lapses", "lease_token") == [
        *[("delivered", 1, 0, None)] * 2,
        ("pending", 1, 0, None),
        *[("pending", 0, 0, None)] * 3,
    ]
    check_lanes()
    lease = claim(endpoint)
    assert not lease.deliveries
    clock.advance(seconds=34)
    run_pipeline()
    assert receiver.ids() == ids_of([*rows[:3], *rows[2:]])
    numbers = [[each.number for each in attempts_of(row)] for row in rows]
    assert numbers == [[1], [1], [1, 2], [1], [1], [1]]
    check_invariants()


@pytest.mark.parametrize("response", [TIMEOUT, reply(302), reply(404), reply(503, retry_after="60")])
def test_any_failure_stops_send_group(response: Any, receiver: Receiver):
    endpoint = ordered("fifo")
    waiting(endpoint, 3)
    receiver.script(endpoint, response)
    inline.deliver([endpoint.pk])
    assert len(receiver.requests) == 1


def test_next_delivery_is_sent_after_head_exhausts_retries(receiver: Receiver, clock: Clock):
    endpoint = ordered("fifo", policy_overrides={"waits": [60, 60], "jitter": 0})
    bad, *good = waiting(endpoint, 3)
    receiver.script(endpoint, *[reply(500)] * 3)
    for _ in range(3):
        inline.deliver([endpoint.pk])
        assert set(receiver.ids()) == {bad.event.public_id} or Delivery.objects.get(pk=bad.pk).finished_at
        clock.advance(seconds=60)
    assert receiver.ids() == ids_of([bad] * 3 + good)
    assert facts([bad, *good], "state", "attempts") == [("exhausted", 3), *[("delivered", 1)] * 2]


def test_permanent_failure_of_head_unblocks_next_immediately(receiver: Receiver):
    endpoint = ordered("fifo")
    rows = waiting(endpoint, 3)
    receiver.script(endpoint, ABORT)
    inline.deliver([endpoint.pk])
    assert receiver.ids() == ids_of(rows)
    assert [state for (state,) in facts(rows, "state")] == ["failed_permanent", "delivered", "delivered"]


def test_failed_send_group_waits_for_retry_of_head(receiver: Receiver):
    """Released deliveries are polled once more, and then wait for the head's retry."""
    endpoint = ordered("fifo")
    waiting(endpoint, 5)
    receiver.script(endpoint, reply(500))
    attempt(endpoint)
    assert due_endpoint_ids() == [endpoint.pk]
    inline.deliver()
    assert seconds_until_poll(endpoint) == pytest.approx(30, abs=4)


@pytest.mark.parametrize("positions", [[0], [1], [3], [0, 1, 3], [0, 1, 2, 3]])
def test_expired_deliveries_end_without_stopping_send_group(
    positions: list[int], receiver: Receiver, clock: Clock
):
    endpoint = ordered("fifo")
    rows = waiting(endpoint, 4)
    expired = [rows[index] for index in positions]
    keys = [row.pk for row in expired]
    Delivery.objects.filter(pk__in=keys).update(expires_at=timezone.now() + timedelta(minutes=1))
    clock.advance(minutes=2)
    lease = claim(endpoint)
    assert [each.delivery_id for each in lease.failed] == keys
    left = [row for row in rows if row not in expired]
    assert send_groups_of(lease) == ([[row.pk for row in left]] if left else [])
    check_lanes()
    send(lease)()
    assert receiver.ids() == ids_of(left)
    assert facts(expired, "state", "attempts") == [("expired", 0)] * len(expired)
    check_invariants()


def test_a_backlog_that_waited_too_long_ends_and_the_rest_is_sent(receiver: Receiver, clock: Clock):
    """More expired deliveries than fit in a send group precede one that is still valid."""
    endpoint = ordered("fifo", policy_overrides={"time_to_live": 3600})
    old = waiting(endpoint, 3 * MAX_GROUP_SIZE + 1)
    clock.advance(hours=2)
    Delivery.objects.update(started_at=timezone.now())
    fresh = waiting(endpoint, 2)
    Delivery.objects.filter(pk__in=[row.pk for row in fresh]).update(
        started_at=timezone.now() + timedelta(hours=2)
    )
    inline.deliver([endpoint.pk])
    assert receiver.ids() == ids_of(fresh)
    assert Delivery.objects.filter(state="expired").count() == len(old)


def test_send_group_of_killed_worker_is_reclaimed_in_order(receiver: Receiver, clock: Clock):
    endpoint = ordered("fifo")
    rows = waiting(endpoint, 5)
    keys = [row.pk for row in rows]
    assert send_groups_of(claim(endpoint)) == [keys]
    clock.advance(seconds=25)
    assert not claim(endpoint).deliveries
    clock.advance(seconds=6)
    lease = claim(endpoint)
    assert send_groups_of(lease) == [keys]
    assert {each.lapses for each in lease.deliveries} == {1}
    send(lease)()
    assert receiver.ids() == ids_of(rows)
    assert set(facts(rows, "attempts", "lapses", "state")) == {(1, 0, "delivered")}
    check_invariants()


def test_worker_that_lost_its_lease_records_nothing(receiver: Receiver, clock: Clock):
    endpoint = ordered("fifo")
    rows = waiting(endpoint, 3)
    frozen = send(claim(endpoint))
    expire_leases(clock)
    lease = claim(endpoint)
    assert not frozen().attempts
    assert facts(rows, "state", "lease_token") == [("pending", lease.token)] * 3
    send(lease)()
    check_invariants()


def test_deliveries_are_isolated_after_two_worker_crashes(receiver: Receiver, clock: Clock):
    """Any delivery in the send group could be the cause, so each is sent separately, in order."""
    endpoint = ordered("fifo")
    rows = waiting(endpoint, 3)
    for _ in range(2):
        claim(endpoint)
        expire_leases(clock)
    fresh = waiting(endpoint, 3)
    for row in rows:
        lease = claim(endpoint)
        assert send_groups_of(lease) == [[row.pk]]
        assert seconds_until_poll(endpoint) == pytest.approx(30, abs=2), "when its claim lapses"
        send(lease)()
    assert send_groups_of(claim(endpoint)) == [[row.pk for row in fresh]]
    assert receiver.ids() == ids_of(rows)


def test_third_worker_crash_counts_as_failure_and_blocks(receiver: Receiver, clock: Clock):
    endpoint = ordered("fifo", policy_overrides={"waits": [60], "jitter": 0})
    rows = waiting(endpoint, 2)
    for _ in range(3):
        claim(endpoint)
        expire_leases(clock)
    lease = claim(endpoint)
    assert [job.id for job in lease.lost] == [rows[0].pk]
    send(lease)()
    assert [each.error for each in attempts_of(rows[0])] == ["worker_lost"]
    assert not claim(endpoint).deliveries
    clock.advance(seconds=61)
    run_pipeline()
    assert receiver.ids() == ids_of(rows)
    check_invariants()


def test_unreadable_body_briefly_delays_its_ordering_group(
    receiver: Receiver, clock: Clock, monkeypatch: pytest.MonkeyPatch
):
    endpoint = ordered("fifo")
    rows = waiting(endpoint, 3)
    current_lease = claim(endpoint)
    with monkeypatch.context() as patched:
        patched.setattr("webhooks_app.pipeline.sending.in_flight.load_payloads", lambda alias, lease: {})
        assert send(current_lease)().released == 3
    assert not claim(endpoint).deliveries
    check_lanes()
    clock.advance(seconds=11)
    run_pipeline()
    assert receiver.ids() == ids_of(rows)


def test_shutdown_releases_whole_send_group():
    endpoint = ordered("fifo")
    rows = waiting(endpoint, 4)
    recorded = send(claim(endpoint), stopping=True)()
    assert (recorded.released, recorded.has_more) == (4, True)
    assert set(facts(rows, "attempts", "lapses", "lease_token")) == {(0, 0, None)}
    assert len(claim(endpoint).deliveries) == 4


def test_send_group_to_slow_receiver_stops_before_lease_expires(
    receiver: Receiver, monkeypatch: pytest.MonkeyPatch
):
    """The remaining deliveries are released and claimed again."""
    endpoint = ordered("fifo")
    rows = waiting(endpoint, 8)
    lease = claim(endpoint)

    def slowly(_: Any) -> Any:
        lease.monotonic_start -= 5.0
        return OK

    receiver.always(endpoint, slowly)
    recorded = send(lease)()
    assert (len(recorded.attempts), recorded.released) == (3, 5)
    assert recorded.has_more
    inline.deliver([endpoint.pk])
    assert receiver.ids() == ids_of(rows)
    check_invariants()


def test_send_group_needs_only_one_slot():
    """A send group counts once toward `max_in_flight`, because its requests are sequential."""
    endpoint = ordered("fifo", max_in_flight=1)
    rows = waiting(endpoint, 4)
    assert send_groups_of(claim(endpoint)) == [[row.pk for row in rows]]
    assert not claim(endpoint).deliveries


def test_new_deliveries_are_sent_as_soon_as_active_send_group_ends(receiver: Receiver):
    endpoint = ordered("fifo")
    rows = waiting(endpoint, 3)
    lease = claim(endpoint)
    rows += waiting(endpoint, 2)
    assert not claim(endpoint).deliveries
    assert due_endpoint_ids() == []
    send(lease)()
    assert due_endpoint_ids() == [endpoint.pk]
    inline.deliver([endpoint.pk])
    assert receiver.ids() == ids_of(rows)


def test_partly_recorded_send_group_does_not_trigger_poll(receiver: Receiver, until: Callable[..., None]):
    """Recording part of a send group frees no slot, so a poll would find nothing to send."""
    endpoint = ordered("fifo")
    waiting(endpoint, 3)
    lease, configs, proceed = claim(endpoint), ConfigCache(), threading.Event()

    def hang(_: Any) -> Any:
        assert proceed.wait(TIMEOUT_SECONDS)
        return OK

    receiver.script(endpoint, OK, OK, hang)
    sending = prepare_sending(ALIAS, lease, configs)
    sender = threading.Thread(target=lambda: send_group(sending, lease.groups[0]))
    sender.start()
    until(lambda: sending._unfinished_count == 1)
    recorded = sending.record(ALIAS)
    assert (len(recorded.attempts), recorded.has_more) == (2, False)
    proceed.set()
    sender.join(TIMEOUT_SECONDS)
    assert len(sending.record(ALIAS).attempts) == 1


def test_deliveries_behind_failed_head_cause_no_busy_loop(receiver: Receiver, clock: Clock):
    endpoint = ordered("fifo")
    rows = waiting(endpoint, 5)
    receiver.script(endpoint, reply(500))
    inline.deliver([endpoint.pk])
    assert due_endpoint_ids() == []
    rows += waiting(endpoint, 1)
    inline.deliver([endpoint.pk])
    assert due_endpoint_ids() == []
    clock.advance(seconds=34)
    assert due_endpoint_ids() == [endpoint.pk]
    inline.deliver([endpoint.pk])
    assert receiver.ids() == ids_of([rows[0], *rows])


def test_full_send_group_is_followed_by_next(receiver: Receiver):
    endpoint = ordered("fifo")
    rows = waiting(endpoint, MAX_GROUP_SIZE + 1)
    claim(endpoint)
    assert len(rows) == MAX_GROUP_SIZE + 1


def test_ordered_and_unordered_deliveries_are_sent_concurrently(receiver: Receiver):
    """An endpoint has both kinds after its ordering mode changes."""
    endpoint = ordered("none")
    loose = waiting(endpoint, 3)
    Endpoint.objects.update(ordering="fifo")
    strict = waiting(endpoint, 3)
    assert facts(loose + strict, "lane", "priority") == [*[(None, 0)] * 3, *[("", 3)] * 3]
    receiver.script(endpoint, reply(500))
    groups = []
    while (lease := claim(endpoint)).deliveries:
        groups += send_groups_of(lease)
        send(lease)()
    kinds = [{row.pk for row in rows} for rows in (loose, strict)]
    assert all(any(set(group) <= kind for kind in kinds) for group in groups)
    assert sorted(key for group in groups for key in group) == [row.pk for row in loose + strict]


@pytest.mark.parametrize("kind", ["loose", "strict"])
def test_ordered_and_unordered_deliveries_do_not_block_each_other(kind: str, receiver: Receiver):
    endpoint = ordered("none")
    loose = waiting(endpoint, 3)
    Endpoint.objects.update(ordering="fifo")
    strict = waiting(endpoint, 3)
    blocked, free = (loose, strict) if kind == "loose" else (strict, loose)
    later = timezone.now() + timedelta(hours=1)
    Delivery.objects.filter(pk=blocked[0].pk).update(due_at=later)
    inline.deliver([endpoint.pk])
    sent = receiver.ids()
    assert blocked[0].event.public_id not in sent
    assert set(ids_of(free)) <= set(sent)


@pytest.mark.parametrize("blocked", ["waiting", "being sent"])
def test_blocked_fifo_group_does_not_starve_owner_groups(blocked: str, receiver: Receiver):
    """This happens after a change from `fifo` to `subject` while the receiver is down."""
    endpoint = ordered("fifo", state__window=4)
    (head,) = waiting(endpoint)
    if blocked == "waiting":
        Delivery.objects.update(due_at=timezone.now() + timedelta(hours=1))
    else:
        claim(endpoint)
    crowd(endpoint, "", 1_200)
    Endpoint.objects.update(ordering="subject")
    owned = [ref.id for ref in emit_for(endpoint, 3, owner=("order", "7"))]
    inline.fan_out()
    inline.deliver([endpoint.pk])
    assert receiver.ids() == owned
    check_lanes()
    assert Delivery.objects.get(pk=head.pk).attempts == 0


def test_replayed_event_joins_end_of_queue(receiver: Receiver, replay: Callable[[Delivery], None]):
    endpoint = ordered("fifo")
    first, second = waiting(endpoint, 2)
    run_pipeline()
    third, fourth = waiting(endpoint, 2)
    receiver.script(endpoint, reply(500))
    attempt(endpoint)
    replay(first)
    check_lanes()
    Delivery.objects.filter(pk=third.pk).update(due_at=timezone.now())
    run_pipeline()
    assert receiver.ids() == ids_of([first, second, third, third, fourth, first])


@pytest.fixture
def replay() -> Callable[[Delivery], None]:
    """Make a finished delivery due again, as a replay does."""

    def again(row: Delivery) -> None:
        event, endpoint = row.event, row.endpoint
        index = requeue.QueueItem.from_event(event, endpoint.ordering, row.pk)
        now = timezone.now()
        run_transaction(
            ALIAS,
            lambda tx: requeue.queue(
                tx, endpoint.pk, [index], priority=BULK, now=now, include_delivered=True
            ),
        )

    return again
