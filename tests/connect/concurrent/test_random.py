"""Under concurrent random transactions, receivers hold exactly their rows, and the app adds no deadlock.

A seed fixes the choices of each thread, but not how the threads interleave.
"""

from itertools import product

import pytest

from .configurations import OPTIONS, OWNERS, SERIALIZERS, SHAPES, Configuration
from .rounds import Outcome, Rounds

pytestmark = pytest.mark.pg


def list_sample():
    """Return configurations that have every pair of values, and each shape's options with each owner."""
    for shape, (option_index, option), (owner_index, owner) in product(
        SHAPES, enumerate(OPTIONS), enumerate(OWNERS)
    ):
        yield Configuration(shape, option, SERIALIZERS[(option_index + owner_index) % 2], owner)


def check_rounds(configuration, count, seed, **options):
    outcome = Outcome()
    Rounds(configuration, outcome, seed, **options).run(count)
    faults = outcome.list_faults()
    assert not faults, "\n".join([f"{len(faults)} faults in {dict(outcome.endings)}", *faults])
    assert outcome.endings["committed"] >= outcome.endings.total() / 4


@pytest.mark.parametrize(
    ("configuration", "has_emits"),
    [
        (Configuration("orders", "plain", "drf", "parent"), False),
        (Configuration("addresses", "condition", "function", "row"), True),
        (Configuration("places", "changes", "drf", "none"), False),
    ],
    ids=str,
)
def test_a_few_rounds(tables, configuration, has_emits):
    check_rounds(configuration, 3, 0, has_emits=has_emits)


@pytest.mark.slow
@pytest.mark.parametrize("configuration", list(list_sample()), ids=str)
@pytest.mark.parametrize("has_emits", [False, True], ids=["without emit", "with emit"])
def test_rounds(tables, configuration, has_emits):
    """An early `emit()` excuses a deadlock, so half of the cases have none."""
    check_rounds(configuration, 5, 1 + has_emits, has_emits=has_emits)
