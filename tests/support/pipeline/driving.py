"""Helpers that run the pipeline step by step, in the test's thread or in several threads."""

import contextlib
import threading
from collections.abc import Callable, Iterable
from typing import Any

import pytest
from django.db import connections

from tests.support.timeouts import TIMEOUT_SECONDS
from webhooks_app.db.transactions import db_now
from webhooks_app.destinations.base import run_steps
from webhooks_app.models import Attempt, Delivery, Endpoint, EndpointState
from webhooks_app.pipeline.lease.claim import claim_deliveries
from webhooks_app.pipeline.record.endpoints import Recorded
from webhooks_app.pipeline.scheduling.admission import Capacity
from webhooks_app.pipeline.sending.in_flight import InFlight, ResultsNotRecordedError, prepare_sending
from webhooks_app.pipeline.sending.send import ConfigCache, post
from webhooks_app.pipeline.work import Lease, SendGroup
from webhooks_app.worker import inline, sweep

from .factories import emit_for

ALIAS = "default"
# Without `available_apps` every test would recreate the permissions of all apps.
_APPS = ["webhooks_app", "tests.testapp"]
committed = pytest.mark.django_db(transaction=True, available_apps=_APPS)
committed_in_both = pytest.mark.django_db(
    transaction=True, available_apps=_APPS, databases=["default", "second"]
)


def keys_of(endpoints: Iterable[Endpoint]) -> list[int]:
    """Return the primary keys of the endpoints."""
    return [endpoint.pk for endpoint in endpoints]


def due_endpoint_ids() -> list[int]:
    """Return the endpoints that are due for polling."""
    due_states = EndpointState.objects.filter(next_at__lte=db_now(ALIAS))
    return list(due_states.order_by("pk").values_list("pk", flat=True))


def seconds_until_poll(endpoint: Endpoint, lease: Lease | None = None) -> float | None:
    """Return the seconds from now, or from a lease, to the endpoint's next poll.

    Return None if unscheduled.
    """
    next_at = EndpointState.objects.get(pk=endpoint.pk).next_at
    since = db_now(ALIAS) if lease is None else lease.claimed_at
    return None if next_at is None else (next_at - since).total_seconds()


def tick() -> None:
    """Run the periodic sweep, then process all due work."""
    sweep.run_sweep(ALIAS)
    inline.run()


def run_pipeline() -> None:
    """Fan out pending events and send all due deliveries."""
    inline.fan_out()
    inline.deliver(keys_of(Endpoint.objects.order_by("pk")))


def waiting(endpoint: Endpoint, count: int = 1, **values: Any) -> list[Delivery]:
    """Emit and fan out `count` events, and return the endpoint's due deliveries, oldest first."""
    known = set(Delivery.objects.values_list("pk", flat=True))
    emit_for(endpoint, count, **values)
    inline.fan_out()
    rows = Delivery.objects.filter(endpoint=endpoint).exclude(pk__in=known)
    return list(rows.order_by("pk"))


def claim(*endpoints: Endpoint, senders: int = 1_000, slow_slots: int | None = None) -> Lease:
    """Lease the due deliveries of these endpoints."""
    capacity = Capacity(senders, senders if slow_slots is None else slow_slots)
    return claim_deliveries(ALIAS, capacity, db_now(ALIAS), keys_of(endpoints))


def claim_of(size: int, endpoint: Endpoint) -> Lease:
    """Lease an exact number of deliveries, allowing for the fifth of the slots reserved for other owners."""
    return claim(endpoint, senders=size * 5 // 4)


def claimed(lease: Lease) -> dict[int, int]:
    """Return how many deliveries of each endpoint a lease holds."""
    counts: dict[int, int] = {}
    for each in lease.deliveries:
        counts[each.endpoint_id] = counts.get(each.endpoint_id, 0) + 1
    return counts


def send(
    lease: Lease, *, configs: ConfigCache | None = None, stopping: bool = False
) -> Callable[[], Recorded]:
    """Send a lease's deliveries, or release them as in a shutdown.

    Return a function to record the results.
    """
    configs = configs or ConfigCache()
    sending = prepare_sending(ALIAS, lease, configs)
    for steps in sending.iter_send_steps(lambda: stopping):
        run_steps(steps, post)
    return lambda: sending.record(ALIAS)


def send_group(sending: InFlight, group: SendGroup, *, stopping: bool = False) -> None:
    """Send one send group and wait for the responses."""
    run_steps(sending.send(group, sending.configs.get(group[0].endpoint_id), lambda: stopping), post)


def disabled_by(recorded: Recorded) -> list[tuple[int, str]]:
    """Return the endpoints that were disabled while recording results, with the reasons."""
    return [
        (notice.endpoint_id, notice.reason)
        for notice in recorded.changes
        if notice.kind == "webhook.disabled"
    ]


def record_with_retries(record: Callable[[], Recorded]) -> Recorded:
    """Record results, retrying any that were deferred because a row was locked."""
    while True:
        with contextlib.suppress(ResultsNotRecordedError):
            return record()


def attempt(*endpoints: Endpoint) -> Recorded:
    """Run one cycle of leasing, sending and recording."""
    return send(claim(*endpoints))()


def attempts_of(delivery: Delivery) -> list[Attempt]:
    """Return a delivery's attempts, ordered by number."""
    return list(Attempt.objects.filter(delivery=delivery).order_by("number"))


def check_invariants() -> None:
    """Assert that attempt numbers have no gaps, counters match the rows, and no lease remains."""
    for delivery in Delivery.objects.all():
        numbers = [each.number for each in attempts_of(delivery)]
        assert numbers == list(range(1, len(numbers) + 1))
        assert delivery.attempts == len(numbers)
        assert delivery.lease_token is None
        assert (delivery.state == "pending") == (delivery.finished_at is None)
        assert (delivery.due_at is None) == (delivery.state != "pending")


def in_threads(*functions: Callable[[], object], seconds: float = TIMEOUT_SECONDS) -> list[Any]:
    """Run functions concurrently, each with its own database connections, and return their results."""
    results: list[Any] = [None] * len(functions)
    errors: list[BaseException] = []
    together = threading.Barrier(len(functions))

    def run(index: int) -> None:
        try:
            together.wait(TIMEOUT_SECONDS)
            results[index] = functions[index]()
        except BaseException as error:
            errors.append(error)
        finally:
            connections.close_all()

    threads = [threading.Thread(target=run, args=(index,), daemon=True) for index in range(len(functions))]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(seconds)
    assert not any(thread.is_alive() for thread in threads), "a thread hangs"
    if errors:
        raise errors[0]
    return results


def send_without_recording(endpoint: Endpoint, senders: int = 1_000) -> tuple[InFlight, ConfigCache]:
    """Lease and send an endpoint's deliveries without recording the results."""
    lease, configs = (
        claim_deliveries(ALIAS, Capacity(senders, senders), db_now(ALIAS), [endpoint.pk]),
        ConfigCache(),
    )
    sending = prepare_sending(ALIAS, lease, configs)
    for group in lease.groups:
        send_group(sending, group)
    return sending, configs
