"""A consumer gets its events promptly and in order after each kind of failure. `-rP` shows the figures."""

import json
from itertools import pairwise
from math import ceil

import pytest
from django.db import transaction

from webhooks_app import emit, endpoints
from webhooks_app.worker import inline

from .simulation import SITUATIONS, Simulation

pytestmark = [pytest.mark.django_db]

# The longest delay in seconds. Each halving takes one timeout of a minute.
MAX_DELAYS = {
    "healthy": 2,
    "briefly broken": 10,
    "broken for a day": 3,
    "one bad event": 360,
    "several bad events": 1_200,
    "slow": 300,
}
QUICK = {("briefly broken", "none"), ("one bad event", "none")}


@pytest.mark.parametrize(
    ("name", "ordering"),
    [
        pytest.param(name, ordering, marks=[] if (name, ordering) in QUICK else pytest.mark.slow)
        for name in SITUATIONS
        for ordering in ("none", "fifo", "subject")
    ],
)
def test_consumer(configure, clock, name, ordering):
    configure(PULL_ENDPOINTS=True)
    situation = SITUATIONS[name]
    simulation = Simulation(situation, ordering, clock)

    record = simulation.run()

    sizes = [len(numbers) for numbers in record.pulls]
    offered = [number for numbers in record.pulls for number in numbers if number in record.handled_at]
    print(
        f"{name}, {ordering}: {record.delay} s, {len(sizes)} pulls, {record.repeats} handled again,", end=" "
    )
    print(f"{len(offered) - len(record.handled_at)} offered again")
    # The events of an ordering group are first handled in their order.
    assert sorted(record.handled_at, key=simulation.get_group) == sorted(
        simulation.list_deliverable(), key=simulation.get_group
    )
    assert record.delay <= MAX_DELAYS[name]
    if not (situation.bad_events or situation.seconds_per_event):
        assert 0 not in sizes
        assert len(sizes) <= ceil(simulation.emitted / situation.limit) + 10
    if not situation.seconds_per_event:
        assert record.repeats == 0
    if len(situation.bad_events) == 1:
        crashes = [len(numbers) for numbers in record.pulls if set(situation.bad_events) & set(numbers)]
        assert len(crashes) > 2
        assert all(size <= ceil(previous / 2) for previous, size in pairwise(crashes))


@pytest.mark.parametrize("ordering", ["none", "subject"])
def test_bad_events_do_not_starve_a_consumer_that_pulls_once_an_hour(configure, clock, ordering):
    configure(PULL_ENDPOINTS=True, PULL_IDLE_MINUTES=120)
    endpoint = endpoints.create_pull(["*"], "acme", ordering=ordering).endpoint
    bad_numbers = {0, 1}
    offered = []
    for hour in range(7):
        with transaction.atomic():
            for number in range(3 * hour, 3 * hour + 3):
                emit("a.b", {"n": number}, tenant="acme", subject=str(number))
        inline.run()
        ids = {json.loads(message.body)["data"]["n"]: message.id for message in endpoints.pull(endpoint)}
        endpoints.ack(endpoint, [ids[number] for number in ids.keys() - bad_numbers])
        offered += ids
        assert set(range(3 * hour)) <= set(offered), "A new event waits for at most one more pull."
        clock.advance(hours=1)
    assert offered.count(0) > 2
