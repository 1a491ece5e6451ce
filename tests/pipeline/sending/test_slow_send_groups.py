"""A send group to a slow receiver stops after one second, and its remaining deliveries are claimed again."""

import threading
from collections.abc import Callable
from typing import Any

import pytest
from django.db.models import F
from django.utils import timezone

from tests.support.pipeline.driving import check_invariants, claim, committed, send, waiting
from tests.support.pipeline.ordered import Watch, emit_owned, ordered
from tests.support.pipeline.receiver import OK, Receiver
from webhooks_app.models import Attempt, Delivery, Endpoint, EndpointState
from webhooks_app.pipeline.work import MAX_GROUP_SECONDS
from webhooks_app.worker.loop import Worker

ROWS = 5


@pytest.fixture
def short_send_groups(monkeypatch: pytest.MonkeyPatch) -> None:
    """Reduce the time limit of a send group from 1 second to 0.2 seconds."""
    monkeypatch.setattr("webhooks_app.pipeline.sending.send.MAX_GROUP_SECONDS", 0.2)


def claims_made() -> int:
    """Return the number of leases behind the recorded attempts. Attempt IDs contain the lease's time."""
    return len({attempt_id.int >> 80 for attempt_id in Attempt.objects.values_list("id", flat=True)})


@pytest.mark.django_db
def test_deliveries_left_at_time_limit_are_due_immediately(
    receiver: Receiver, monkeypatch: pytest.MonkeyPatch
):
    endpoint = ordered("fifo")
    rows = waiting(endpoint, ROWS)
    monkeypatch.setattr("webhooks_app.pipeline.sending.send.MAX_GROUP_SECONDS", 0.0)
    recorded = send(claim(endpoint))()
    assert (len(recorded.attempts), recorded.released, recorded.has_more) == (1, ROWS - 1, True)
    again = claim(endpoint)
    assert [each.id for each in again.deliveries] == [row.pk for row in rows[1:]]
    assert {(each.attempts, each.lapses) for each in again.deliveries} == {(0, 0)}


@pytest.mark.django_db
@pytest.mark.parametrize(("latency_ms", "claimed"), [(None, 20), (5, 20), (300, 4), (5_000, 1)])
def test_lease_claims_only_deliveries_that_fit_time_limit(latency_ms: int | None, claimed: int):
    """Any excess deliveries would be claimed and released again for each request."""
    endpoint = ordered("fifo", state__latency_ms=latency_ms)
    waiting(endpoint, 20)
    assert len(claim(endpoint).deliveries) == claimed


@pytest.mark.slow
@committed
@pytest.mark.usefixtures("short_send_groups")
def test_slow_receiver_causes_no_extra_attempts_or_expired_leases(
    receiver: Receiver, worker: Callable[[], Worker], until: Callable[..., None]
):
    endpoint = ordered("fifo")
    watch = Watch({}, pause=0.05)
    receiver.always(endpoint, watch)
    ids = watch.emit(endpoint, "a", 25)
    worker().wake()
    until(lambda: Delivery.objects.filter(state="delivered").count() == 25)
    assert (watch.seen[""], watch.overlaps) == (ids, [])
    assert claims_made() > 1
    assert set(Delivery.objects.values_list("attempts", "lapses")) == {(1, 0)}
    check_invariants()


@committed
@pytest.mark.usefixtures("short_send_groups")
def test_pause_stops_slow_send_group(
    receiver: Receiver, worker: Callable[[], Worker], until: Callable[..., None]
):
    endpoint = ordered("fifo")
    watch = Watch({}, pause=0.05)
    receiver.always(endpoint, watch)
    watch.emit(endpoint, "a", 50)
    worker().wake()
    until(lambda: len(watch.seen[""]) >= 2)
    EndpointState.objects.update(paused_at=timezone.now())
    until(lambda: not Delivery.objects.exclude(lease_token=None).exists())
    assert 2 <= len(watch.seen[""]) < 50
    waits = Delivery.objects.filter(state="pending").values_list("attempts", "lapses", "lease_token")
    assert set(waits) == {(0, 0, None)}


@committed
def test_active_send_group_applies_endpoint_change_within_a_second(
    receiver: Receiver, worker: Callable[[], Worker], until: Callable[..., None]
):
    """A lease can last for minutes, but later requests use the endpoint's current URL."""
    endpoint, proceed = ordered("fifo"), threading.Event()

    def slow(_: Any) -> Any:
        assert proceed.wait(30)
        return OK

    receiver.script(endpoint, slow)
    ids = emit_owned(endpoint, "a", 3)
    worker().wake()
    until(lambda: receiver.requests)
    Endpoint.objects.update(url="https://new.customer.com/in", revision=F("revision") + 1)
    assert MAX_GROUP_SECONDS <= 1
    threading.Event().wait(MAX_GROUP_SECONDS)
    proceed.set()
    until(lambda: Delivery.objects.filter(state="delivered").count() == 3)
    assert receiver.ids() == ids
    assert [request.url for request in receiver.requests[1:]] == ["https://new.customer.com/in"] * 2
