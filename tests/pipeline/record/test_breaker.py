"""The circuit breaker in the pipeline: probe selection, stale results and crash recovery."""

from collections.abc import Callable
from dataclasses import replace
from datetime import timedelta
from typing import Any

import pytest
from django.utils import timezone

from tests.support.pipeline.breakers import (
    OPEN_SECONDS,
    PROBES,
    breaker_of,
    changes,
    health_of,
    opened,
    set_state,
    state_of,
    triggers,
    untouched,
)
from tests.support.pipeline.driving import (
    attempt,
    attempts_of,
    check_invariants,
    claim,
    due_endpoint_ids,
    run_pipeline,
    send,
    waiting,
)
from tests.support.pipeline.factories import EndpointFactory, PartnerFactory, TenantFactory, emit_for
from tests.support.pipeline.fixtures import Clock
from tests.support.pipeline.receiver import OK, TIMEOUT, Receiver, headers_of, reply
from webhooks_app.actions.access.actor import operator
from webhooks_app.actions.endpoints import lifecycle as enabling
from webhooks_app.actions.endpoints.lifecycle import delete_endpoint, disable
from webhooks_app.models import Attempt, Delivery, EndpointSecret, EndpointState, OutboxEntry, Partner, Tenant
from webhooks_app.signals import breaker_changed
from webhooks_app.worker import inline

pytestmark = pytest.mark.django_db

FAILED = reply(500)
SYSTEM = operator("system", "test")
EVERY_POLICY = pytest.mark.parametrize("policy", list(PROBES))


@EVERY_POLICY
def test_open_breaker_sends_only_probes(policy: str, receiver: Receiver):
    """The oldest deliveries become probes. The other deliveries are unchanged."""
    endpoint = opened(policy)
    rows = waiting(endpoint, 50)
    lease = claim(endpoint)
    assert [each.id for each in lease.deliveries] == [row.pk for row in rows[: PROBES[policy]]]
    assert {each.trigger for each in lease.deliveries} == {"probe"}
    assert not claim(endpoint).deliveries
    send(lease)()
    assert untouched(endpoint) == 50 - PROBES[policy] == 50 - len(receiver.requests)


@EVERY_POLICY
def test_probe_is_oldest_delivery_of_any_priority(policy: str, receiver: Receiver):
    """Priority shares do not apply to probes."""
    for oldest in (0, 1, 2):
        endpoint = opened(policy)
        rows = waiting(endpoint, 9)
        for index, row in enumerate(rows):
            priority = oldest if index < 3 else (oldest + index) % 3
            Delivery.objects.filter(pk=row.pk).update(priority=priority)
        lease = claim(endpoint)
        assert {each.id for each in lease.deliveries} == {row.pk for row in rows[: PROBES[policy]]}


@pytest.mark.parametrize(("flood", "owner"), [(20, None), (150, None), (150, ("order", "1"))])
def test_probes_of_shared_endpoint_rotate_between_tenants(
    flood: int, owner: Any, receiver: Receiver, clock: Clock
):
    """Otherwise, one tenant whose events are always rejected would keep the breaker open for all tenants.

    With an `owner`, only the other tenant's events are ordered.
    """
    endpoint = opened("strict", tenant_id=None, ordering="subject" if owner else "none")
    receiver.always(endpoint, reply(400))
    emit_for("loud", flood)
    inline.fan_out()
    (quiet,) = emit_for("quiet", owner=owner)
    inline.fan_out()
    for _ in range(12):
        clock.advance(seconds=60)
        send(claim(endpoint))()
        if quiet.id in receiver.ids():
            return
    pytest.fail("the other tenant's event was no probe")


@pytest.mark.parametrize(
    ("tenant_id", "status", "silent", "expected"),
    [
        (None, 400, timedelta(), "closed"),
        (None, 422, timedelta(), "closed"),
        (None, 400, timedelta(days=2), "open"),
        (None, 500, timedelta(), "open"),
        ("loud", 400, timedelta(), "open"),
    ],
)
def test_rejected_events_do_not_open_breaker_of_shared_endpoint(
    tenant_id: str | None, status: int, silent: timedelta, expected: str, receiver: Receiver
):
    """The breaker still opens if the receiver has accepted nothing for a long time."""
    endpoint = EndpointFactory(
        tenant_id=tenant_id, policy="strict", state__last_success_at=timezone.now() - silent
    )
    receiver.always(endpoint, reply(status))
    emit_for("loud", 60)
    run_pipeline()
    assert breaker_of(endpoint) == expected


@EVERY_POLICY
def test_probe_respects_max_in_flight(policy: str, clock: Clock):
    """Requests sent before the breaker opened can still be in flight."""
    endpoint = EndpointFactory(policy=policy, max_in_flight=1)
    waiting(endpoint, 3)
    first = claim(endpoint)
    assert len(first.deliveries) == 1
    set_state(endpoint, breaker="open", probe_at=timezone.now())
    assert not claim(endpoint).deliveries
    clock.advance(seconds=36)
    assert len(claim(endpoint).deliveries) == 1


@EVERY_POLICY
def test_reduced_concurrency_limit_still_allows_probe(policy: str):
    endpoint = opened(policy, state__window=1)
    waiting(endpoint, 5)
    assert len(claim(endpoint).deliveries) == 1


@EVERY_POLICY
def test_probe_lease_expires_when_worker_dies(policy: str, receiver: Receiver, clock: Clock):
    """After the lease expires, another probe is sent and its result counts."""
    endpoint = opened(policy)
    waiting(endpoint, 5)
    for _ in range(2):
        lease = claim(endpoint)
        assert lease.deliveries
        assert not claim(endpoint).deliveries
        clock.advance(seconds=61)
    run_pipeline()
    assert breaker_of(endpoint) in {"closed", "open"}
    clock.advance(seconds=61)
    run_pipeline()
    run_pipeline()
    assert breaker_of(endpoint) == "closed"
    assert set(Delivery.objects.values_list("state", flat=True)) == {"delivered"}
    check_invariants()


@EVERY_POLICY
def test_result_of_expired_probe_is_ignored(policy: str, receiver: Receiver, clock: Clock):
    """The late result neither changes the breaker nor ends the next round of probes."""
    for response in (OK, FAILED, reply(429, retry_after="99"), None):
        endpoint = opened(policy)
        receiver.always(endpoint, response or OK)
        waiting(endpoint, 5)
        late = send(claim(endpoint), stopping=response is None)
        clock.advance(seconds=61)
        assert claim(endpoint).deliveries
        before = health_of(endpoint)
        late()
        assert health_of(endpoint) == before
        assert not claim(endpoint).deliveries


@EVERY_POLICY
def test_released_probes_do_not_delay_next_probes(policy: str, receiver: Receiver, clock: Clock):
    """A worker that shuts down releases its unsent probes."""
    endpoint = opened(policy)
    waiting(endpoint, 5)
    send(claim(endpoint), stopping=True)()
    assert untouched(endpoint) == 5
    clock.advance(seconds=61)
    assert len(claim(endpoint).deliveries) == PROBES[policy]


@pytest.mark.once
@pytest.mark.parametrize("response", [OK, FAILED, TIMEOUT, reply(410), reply(429, retry_after="900")])
@EVERY_POLICY
def test_requests_sent_before_opening_do_not_change_breaker(policy: str, response: Any, receiver: Receiver):
    endpoint = EndpointFactory(policy=policy, state__window=100)
    waiting(endpoint, 40)
    receiver.script(endpoint, *[FAILED] * 30, response)
    early = claim(endpoint)
    send(replace(early, groups=early.groups[:30]))()
    assert breaker_of(endpoint) == "open"
    before = health_of(endpoint)
    send(replace(early, groups=early.groups[30:31]))()
    assert health_of(endpoint) == before
    assert Attempt.objects.count() == 31


def test_each_breaker_transition_starts_new_generation(receiver: Receiver, clock: Clock):
    """The generation increases when the breaker opens, becomes half-open and closes."""
    endpoint = EndpointFactory(policy="exponential", state__window=100)
    waiting(endpoint, 30)
    receiver.script(endpoint, *[FAILED] * 30)
    seen = []
    attempt(endpoint)
    Delivery.objects.update(due_at=timezone.now() + timedelta(days=1))
    for _ in range(2):
        seen.append((breaker_of(endpoint), state_of(endpoint).generation, state_of(endpoint).window))
        clock.advance(seconds=61)
        attempt(endpoint)
    seen.append((breaker_of(endpoint), state_of(endpoint).generation, state_of(endpoint).window))
    waiting(endpoint)
    attempt(endpoint)
    seen.append((breaker_of(endpoint), state_of(endpoint).generation, state_of(endpoint).window))
    assert seen == [("open", 2, 4), ("open", 2, 5), ("half_open", 3, 4), ("closed", 4, 4)]
    assert changes(endpoint) == ["opened", "half_opened", "closed"]


def test_results_in_one_batch_count_only_until_breaker_opens(receiver: Receiver):
    """The tenth of twenty failures opens the breaker. The rest belong to the previous generation."""
    endpoint = EndpointFactory(policy="strict", state__window=100)
    waiting(endpoint, 20)
    receiver.script(endpoint, *[FAILED] * 15, *[OK] * 5)
    attempt(endpoint)
    state = state_of(endpoint)
    assert (state.breaker, state.consecutive_failures, state.generation) == ("open", 10, 2)
    assert Delivery.objects.filter(state="delivered").count() == 5


def paused() -> None:
    EndpointState.objects.update(paused_at=timezone.now())


def silenced() -> None:
    EndpointState.objects.update(hold_until=timezone.now() + timedelta(hours=2))


def suspended() -> None:
    Tenant.objects.update(suspended_at=timezone.now())


def partner_suspended() -> None:
    Partner.objects.update(suspended_at=timezone.now())


@pytest.mark.parametrize("close", [paused, silenced, suspended, partner_suspended])
@pytest.mark.parametrize("count", [0, 3])
@EVERY_POLICY
def test_endpoint_held_for_another_reason_is_not_probed(
    policy: str, count: int, close: Callable[[], None], receiver: Receiver, clock: Clock
):
    """Not even a ping is sent. Probing resumes when the hold ends."""
    endpoint = opened(policy, tenant_id=TenantFactory(partner=PartnerFactory()).pk)
    waiting(endpoint, count)
    close()
    # The endpoint is polled once to record when the hold began.
    assert not claim(endpoint).deliveries
    for _ in range(3):
        clock.advance(seconds=61)
        assert not claim(endpoint).deliveries
    assert (breaker_of(endpoint), receiver.requests) == ("open", [])
    EndpointState.objects.update(paused_at=None, hold_until=None)
    Tenant.objects.update(suspended_at=None)
    Partner.objects.update(suspended_at=None)
    run_pipeline()
    assert {each.trigger for each in claim(endpoint).deliveries} <= {"schedule", "probe"}
    assert triggers(endpoint)[0] == "probe"


def test_probe_respects_retry_after(receiver: Receiver, clock: Clock):
    endpoint = opened()
    waiting(endpoint)
    receiver.script(endpoint, reply(503, retry_after="300"))
    run_pipeline()
    clock.advance(seconds=290)
    assert due_endpoint_ids() == []
    clock.advance(seconds=11)
    assert due_endpoint_ids() == [endpoint.pk]


@EVERY_POLICY
def test_probe_of_ordering_group_is_its_head(policy: str, receiver: Receiver):
    endpoint = opened(policy, ordering="fifo", max_in_flight=1)
    rows = waiting(endpoint, 5)
    receiver.script(endpoint, FAILED)
    lease = claim(endpoint)
    assert [each.id for each in lease.deliveries] == [rows[0].pk]
    send(lease)()
    rows[0].refresh_from_db()
    assert (rows[0].step, rows[0].state, untouched(endpoint)) == (0, "pending", 4)


@EVERY_POLICY
def test_probes_of_several_ordering_groups_are_their_heads(policy: str, receiver: Receiver):
    endpoint = opened(policy, ordering="subject")
    rows = [row for owner in "abcde" for row in waiting(endpoint, 3, owner=("order", owner))]
    heads = rows[::3]
    lease = claim(endpoint)
    found = [each.id for each in lease.deliveries]
    assert found
    assert found == [row.pk for row in heads[: len(found)]]
    assert len(found) <= PROBES[policy]
    assert all(len(group) == 1 for group in lease.groups)
    for _ in range(20):
        send(lease)()
        set_state(endpoint, probe_at=None)
        lease = claim(endpoint)
    assert len(receiver.requests) >= 15
    sent = [headers_of(request)["webhook-id"] for request in receiver.requests]
    for index in range(0, 15, 3):
        mine = [row.event.public_id for row in rows[index : index + 3]]
        assert [event_id for event_id in sent if event_id in mine] == mine


@EVERY_POLICY
def test_probe_does_not_overtake_head_awaiting_retry(policy: str, receiver: Receiver):
    """The first delivery is not due, so the probe is a ping and later deliveries are not sent."""
    endpoint = opened(policy, ordering="fifo", max_in_flight=1)
    head, *_ = waiting(endpoint, 3)
    Delivery.objects.filter(pk=head.pk).update(due_at=timezone.now() + timedelta(hours=1))
    lease = claim(endpoint)
    assert [each.is_ping for each in lease.deliveries] == [True]
    send(lease)()
    assert untouched(endpoint) == 3


@EVERY_POLICY
def test_ordering_group_resumes_in_order_after_breaker_closes(policy: str, receiver: Receiver, clock: Clock):
    endpoint = opened(policy, ordering="fifo", max_in_flight=1)
    rows = waiting(endpoint, 6)
    for _ in range(3):
        run_pipeline()
        clock.advance(seconds=61)
    assert breaker_of(endpoint) == "closed"
    assert receiver.ids() == [row.event.public_id for row in rows]


@pytest.mark.once
@pytest.mark.parametrize("response", [OK, FAILED])
@EVERY_POLICY
def test_probe_result_is_ignored_after_endpoint_is_disabled(policy: str, response: Any, receiver: Receiver):
    """The endpoint is enabled again, and the result does not affect the new generation."""
    for count in (0, 2):
        endpoint = opened(policy)
        receiver.always(endpoint, response)
        waiting(endpoint, count)
        late = send(claim(endpoint))
        disable(SYSTEM, endpoint)
        enabling.enable(SYSTEM, endpoint)
        before = health_of(endpoint)
        late()
        assert health_of(endpoint) == before
        assert before["breaker"] == "closed"


def test_deleted_and_disabled_endpoints_are_not_probed(receiver: Receiver, clock: Clock):
    """They are not polled repeatedly either."""
    for end in (delete_endpoint, disable):
        endpoint = opened()
        end(SYSTEM, endpoint)
        for _ in range(3):
            inline.deliver()
            clock.advance(seconds=61)
            assert due_endpoint_ids() == []
    assert receiver.requests == []


@EVERY_POLICY
def test_endpoint_is_not_polled_before_probe_is_due(policy: str, clock: Clock):
    endpoint = opened(policy, due=False)
    waiting(endpoint, 2)
    claim(endpoint)
    clock.advance(seconds=OPEN_SECONDS[policy] - 5)
    assert due_endpoint_ids() == []
    clock.advance(seconds=5.5)
    assert due_endpoint_ids() == [endpoint.pk]


def test_a_policy_without_a_breaker_is_not_probed_and_holds_nothing(receiver: Receiver, clock: Clock):
    """An operator can change the policy while the breaker is open."""
    endpoint = opened()
    type(endpoint).objects.update(policy="standard")
    assert not claim(endpoint).deliveries
    waiting(endpoint, 3)
    run_pipeline()
    assert [headers_of(request)["webhook-attempt"] for request in receiver.requests] == ["1"] * 3
    assert set(triggers(endpoint)) == {"schedule"}
    assert breaker_of(endpoint) == "closed"


def test_delivery_that_crashes_workers_is_not_used_as_probe_forever(receiver: Receiver, clock: Clock):
    endpoint = opened()
    (delivery,) = waiting(endpoint)
    Delivery.objects.update(lapses=2)
    claim(endpoint)
    clock.advance(seconds=61)
    lease = claim(endpoint)
    assert [job.id for job in lease.lost] == [delivery.pk]
    send(lease)()
    (row,) = attempts_of(delivery)
    assert (row.error, row.status, row.trigger) == ("worker_lost", "failed", "schedule")
    delivery.refresh_from_db()
    assert (delivery.step, delivery.lapses) == (1, 0)
    assert breaker_of(endpoint) != "closed"


@pytest.mark.once
@pytest.mark.parametrize("what", ["event", "secret"])
@EVERY_POLICY
def test_inconclusive_probe_is_not_retried_immediately(
    policy: str, what: str, receiver: Receiver, clock: Clock
):
    """An internal error does not change the breaker or the probe delay. A delivery without a payload ends."""
    endpoint = opened(policy)
    waiting(endpoint, 5)
    if what == "event":
        OutboxEntry.objects.all().delete()
    else:
        EndpointSecret.objects.update(sealed="whs1.0000000000000000.AAAAAAAAAAAAAAAA.AAAA")
    for _ in range(5):
        run_pipeline()
    assert Attempt.objects.count() == PROBES[policy]
    assert breaker_of(endpoint) != "closed"
    assert state_of(endpoint).consecutive_failures == 30
    states = sorted(set(Delivery.objects.values_list("state", flat=True)))
    assert states == (["dead_lettered", "pending"] if what == "event" else ["pending"])
    clock.advance(seconds=61)
    run_pipeline()
    assert Attempt.objects.count() > PROBES[policy]
    check_invariants()


def test_signal_receiver_error_does_not_affect_breaker(receiver: Receiver, clock: Clock):
    """The state change persists even if the notification fails."""

    def fail(**_: Any) -> None:
        raise RuntimeError("the host's own fault")

    breaker_changed.connect(fail)
    try:
        endpoint = opened()
        waiting(endpoint, 3)
        run_pipeline()
        assert breaker_of(endpoint) == "closed"
        assert Delivery.objects.filter(state="delivered").count() == 3
    finally:
        breaker_changed.disconnect(fail)
