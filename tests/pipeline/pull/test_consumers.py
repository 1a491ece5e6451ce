"""A consumer gets its events promptly and in order after each kind of failure. `-rP` shows the figures."""

from itertools import pairwise
from math import ceil

import pytest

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
