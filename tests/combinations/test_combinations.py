"""Combine the features at random, briefly for CI and for longer with other seeds."""

import pytest

from tests.combinations.customers import RETENTION
from tests.combinations.simulation import OPERATOR_STEPS, OWNER_STEPS, SHOP_STEPS, SHORT_RUN, Simulation
from tests.week.customers import OUTBOXES

pytestmark = pytest.mark.django_db(transaction=True, databases=OUTBOXES)

# The situations and comparisons that every run must reach, besides each kind of step.
SITUATIONS = {
    "delayed",
    "pulled",
    "not acknowledged",
    "order",
    "dead letter",
    "superseded",
    "recovered",
    "replayed",
    "found by due time",
    "discarded by a job",
    "discarded by a replay",
    "unavailable for a replay",
    "erased while pending",
    "erased while missed",
    "withdrawn while pending",
    "withdrawn while missed",
    "enabled by the operator",
    "expired",
    "pruned",
    "missed in the admin",
    "missed in the portal",
    "recoverable in the portal",
    "pending in the portal",
    "missed in an email",
    "alert",
    "outcome: delivery",
    "outcome: not_fanned_out",
    "outcome: disabled",
    "outcome: event_type",
}


def run_and_check(installation, seed, rounds):
    simulation = Simulation(installation, seed)

    simulation.run(rounds)

    seen = simulation.ledger.seen
    assert {*SHOP_STEPS, *OWNER_STEPS, *OPERATOR_STEPS, *SITUATIONS} - set(+seen) == set()
    assert seen["range of counts"] < seen["exact count"] / 2
    assert installation.clock.ahead > 2 * RETENTION
    stored_ids = {row["id"] for row in installation.list("/events")}
    assert [event for event in simulation.ledger.events if event.id in stored_ids] == []
    assert installation.list("/deliveries") == []


@pytest.mark.long
def test_a_short_run(installation):
    run_and_check(installation, **SHORT_RUN)


@pytest.mark.chaos
def test_a_long_run(installation):
    run_and_check(installation, seed=2, rounds=3)
