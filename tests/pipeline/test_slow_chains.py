"""Chains of a slow receiver: one goes on for a second, and the rest is claimed anew."""

import threading
from collections.abc import Callable
from typing import Any

import pytest
from django.db.models import F
from django.utils import timezone

from webhooks_app.models import Attempt, Delivery, Endpoint, EndpointState
from webhooks_app.pipeline import in_flight
from webhooks_app.pipeline.work import MAX_GROUP_SECONDS
from webhooks_app.worker.loop import Worker

from .driving import check_books, claim, committed, send, waiting
from .ordered import Watch, emit_owned, ordered
from .receiver import OK, Receiver

ROWS = 5


@pytest.fixture
def short_units(monkeypatch: pytest.MonkeyPatch) -> None:
    """Chains that end after a fifth of a second instead of a whole one."""
    monkeypatch.setattr(in_flight, "MAX_GROUP_SECONDS", 0.2)


def claims_made() -> int:
    """Return how many claims made the attempts there are: each gives its time to their ids."""
    return len({attempt_id.int >> 80 for attempt_id in Attempt.objects.values_list("id", flat=True)})


@pytest.mark.django_db
def test_what_is_left_when_the_time_is_over_is_due_at_once(
    receiver: Receiver, monkeypatch: pytest.MonkeyPatch
):
    endpoint = ordered("fifo")
    rows = waiting(endpoint, ROWS)
    monkeypatch.setattr(in_flight, "MAX_GROUP_SECONDS", 0.0)
    recorded = send(claim(endpoint))()
    assert (len(recorded.attempts), recorded.released, recorded.more) == (1, ROWS - 1, True)
    again = claim(endpoint)
    assert [each.id for each in again.deliveries] == [row.pk for row in rows[1:]]
    assert {(each.attempts, each.lapses) for each in again.deliveries} == {(0, 0)}


@pytest.mark.django_db
@pytest.mark.parametrize(("latency_ms", "claimed"), [(None, 20), (5, 20), (300, 4), (5_000, 1)])
def test_no_more_is_claimed_than_is_sent_in_time(latency_ms: int | None, claimed: int):
    """The rest would be written twice for each request."""
    endpoint = ordered("fifo", state__latency_ms=latency_ms)
    waiting(endpoint, 20)
    assert len(claim(endpoint).deliveries) == claimed


@committed
@pytest.mark.usefixtures("short_units")
def test_a_slow_receiver_costs_a_chain_nothing(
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
    check_books()


@committed
@pytest.mark.usefixtures("short_units")
def test_a_pause_ends_a_slow_chain(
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
def test_a_chain_under_way_follows_a_change_of_its_endpoint_within_a_second(
    receiver: Receiver, worker: Callable[[], Worker], until: Callable[..., None]
):
    """A claim may hold for minutes; what is sent a moment later goes where the endpoint is then."""
    endpoint, go_on = ordered("fifo"), threading.Event()

    def slow(_: Any) -> Any:
        assert go_on.wait(30)
        return OK

    receiver.script(endpoint, slow)
    ids = emit_owned(endpoint, "a", 3)
    worker().wake()
    until(lambda: receiver.requests)
    Endpoint.objects.update(url="https://new.customer.com/in", revision=F("revision") + 1)
    assert MAX_GROUP_SECONDS <= 1
    threading.Event().wait(MAX_GROUP_SECONDS)
    go_on.set()
    until(lambda: Delivery.objects.filter(state="delivered").count() == 3)
    assert receiver.ids() == ids
    assert [request.url for request in receiver.requests[1:]] == ["https://new.customer.com/in"] * 2
