"""Ordinary operation never hides a delivery from the workers, so the periodic sweep has nothing to repair."""

import random
from contextlib import suppress
from datetime import timedelta

import pytest
from django.utils import timezone

from tests.support.actions.builders import OPERATOR
from tests.support.pipeline.driving import ALIAS, claim, send, waiting
from tests.support.pipeline.factories import EndpointFactory, TenantFactory, emit_for
from tests.support.pipeline.fixtures import Clock
from tests.support.pipeline.receiver import OK, TIMEOUT, Receiver, reply
from webhooks_app import endpoints
from webhooks_app.actions.deliveries.attempt import resend
from webhooks_app.actions.deliveries.cancel import cancel
from webhooks_app.actions.endpoints.lifecycle import disable, enable
from webhooks_app.db.transactions import db_now
from webhooks_app.exceptions import ActionError
from webhooks_app.models import Delivery, Endpoint, Tenant
from webhooks_app.pipeline.lease.claim import claim_deliveries
from webhooks_app.pipeline.reporting import announce
from webhooks_app.pipeline.scheduling.admission import Capacity
from webhooks_app.pipeline.statistics.totals import SWEEP_REPAIRS, read_totals
from webhooks_app.worker import inline, sweep

pytestmark = pytest.mark.django_db

MIN_STEPS, MAX_STEPS = 250, 1_500
SEEDS = [0, *(pytest.param(seed, marks=pytest.mark.chaos) for seed in range(1, 4))]
FINAL = reply(500, webhook_delivery="abort-message")
RESPONSES = [OK, OK, OK, TIMEOUT, reply(500), reply(429, retry_after="200"), FINAL]
CONFIGURATIONS = [
    {},
    {"ordering": "fifo", "max_in_flight": 1},
    {"ordering": "subject"},
    {"rate_limit": {"per_second": 0.005, "burst": 2}},
    {"policy_overrides": {"breaker": {"failures": 2, "open_seconds": 120}, "time_to_live": 900}},
    {"max_in_flight": 1, "policy_overrides": {"total_timeout": 60}},
]


def count_repairs() -> int:
    sweep.run_sweep(ALIAS)
    return read_totals()[SWEEP_REPAIRS, ""]


class Installation:
    """Endpoints of all kinds, on which users and workers act in random order."""

    def __init__(self, seed: int, receiver: Receiver, clock: Clock) -> None:
        self.random = random.Random(seed)
        self.clock = clock
        self.unrecorded = []
        TenantFactory(id="acme")
        letters = EndpointFactory(tenant_id="acme", events=["order.shipped"], max_in_flight=1)
        self.endpoints = [
            letters,
            *(
                EndpointFactory(tenant_id="acme", dead_letter_to=letters.public_id, **values)
                for values in CONFIGURATIONS
            ),
        ]
        for endpoint in self.endpoints:
            receiver.always(endpoint, lambda request: self.random.choice(RESPONSES))

    def step(self) -> str:
        (name,) = self.random.choices(
            ["emit", "lease", "record", "crash", "wait", "suspend", "change_endpoint", "change_delivery"],
            [3, 8, 6, 1, 3, 1, 4, 4],
        )
        with suppress(ActionError):
            getattr(self, name)()
        return name

    def emit(self) -> None:
        expires_at = self.random.choice([None, db_now(ALIAS) + timedelta(minutes=2)])
        subject = f"order/{self.random.randrange(3)}"
        event_type = self.random.choice(["order.paid", "order.paid", "order.shipped"])
        emit_for("acme", self.random.randint(1, 2), type=event_type, subject=subject, expires_at=expires_at)
        inline.fan_out()

    def lease(self) -> None:
        slots = self.random.choice([2, 100])
        lease = claim_deliveries(ALIAS, Capacity(slots, slots), db_now(ALIAS))
        announce.report_lease(lease)
        if lease.groups or lease.lost:
            self.unrecorded.append(send(lease, stopping=self.random.random() < 0.1))

    def record(self) -> None:
        if self.unrecorded:
            self.unrecorded.pop(self.random.randrange(len(self.unrecorded)))()

    def crash(self) -> None:
        self.unrecorded = self.unrecorded[1:]

    def wait(self) -> None:
        self.clock.advance(seconds=self.random.choice([2, 10, 100]))

    def suspend(self) -> None:
        Tenant.objects.update(suspended_at=timezone.now() if self.random.random() < 0.25 else None)

    def change_endpoint(self) -> None:
        endpoint = Endpoint.objects.get(pk=self.random.choice(self.endpoints).pk)
        since = timezone.now() - timedelta(hours=1)
        self.random.choice(
            [
                lambda: endpoints.pause(endpoint),
                lambda: endpoints.resume(endpoint),
                lambda: endpoints.resume(endpoint),
                lambda: disable(OPERATOR, endpoint),
                lambda: enable(OPERATOR, endpoint),
                lambda: enable(OPERATOR, endpoint),
                lambda: endpoints.update(endpoint, ordering=self.random.choice(["none", "fifo", "subject"])),
                lambda: (endpoints.recover(endpoint, since), inline.run_jobs()),
            ]
        )()

    def change_delivery(self) -> None:
        if deliveries := list(Delivery.objects.select_related("endpoint", "event").order_by("pk")):
            delivery = self.random.choice(deliveries)
            self.random.choice(
                [
                    lambda: endpoints.replay(delivery.endpoint, [delivery.event.public_id]),
                    lambda: resend(OPERATOR, delivery),
                    lambda: cancel(OPERATOR, delivery),
                ]
            )()


def find_hidden_deliveries() -> list[int]:
    """Return the unclaimed deliveries that are due before their endpoint's due time."""
    rows = Delivery.objects.filter(state="pending", due_at__isnull=False, lease_token__isnull=True)
    return [
        pk
        for pk, due_at, state_due_at in rows.values_list("pk", "due_at", "endpoint__state__due_at")
        if state_due_at is None or due_at < state_due_at
    ]


def has_every_outcome() -> bool:
    states = set(Delivery.objects.values_list("state", flat=True))
    has_dead_letter = Delivery.objects.filter(dead_letter__isnull=False).exists()
    return has_dead_letter and {"pending", "delivered", "expired"} <= states


@pytest.mark.slow
@pytest.mark.parametrize("seed", SEEDS)
def test_ordinary_operation_needs_no_repairs(seed: int, receiver: Receiver, clock: Clock):
    installation = Installation(seed, receiver, clock)
    # Leases choose at random, so a seed does not determine at which step each outcome first occurs.
    for number in range(MAX_STEPS):
        step = (number, installation.step())
        assert find_hidden_deliveries() == [], step
        assert count_repairs() == 0, step
        if number >= MIN_STEPS and has_every_outcome():
            break
    assert has_every_outcome()


def test_dead_letter_for_a_busy_endpoint_of_the_same_lease(receiver: Receiver, clock: Clock):
    letters = EndpointFactory(tenant_id="acme", events=[])
    endpoint = EndpointFactory(tenant_id="acme", dead_letter_to=letters.public_id)
    waiting(endpoint, expires_at=timezone.now() + timedelta(minutes=1))
    clock.advance(minutes=2)
    endpoints.pause(letters)
    inline.deliver()
    assert find_hidden_deliveries() == []
    endpoints.resume(letters)
    inline.deliver()
    assert len(receiver.to(letters)) == 1


@pytest.mark.slow
@pytest.mark.parametrize("values", CONFIGURATIONS)
def test_waiting_for_a_limit_or_a_lease_is_no_repair(values: dict, receiver: Receiver, clock: Clock):
    endpoint = EndpointFactory(**values)
    waiting(endpoint, 6)
    claim(endpoint)
    assert count_repairs() == 0
    clock.advance(minutes=2)
    assert count_repairs() == 0
    inline.deliver()
    assert count_repairs() == 0
    assert receiver.requests or "rate_limit" in values
