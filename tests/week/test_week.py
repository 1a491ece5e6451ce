"""Operate an installation for a week, in coarse steps for CI and in finer steps with more troubles."""

import pytest

from tests.week.customers import OUTBOXES, TENANTS
from tests.week.week import COARSE, FINE, SEED, Week

pytestmark = pytest.mark.django_db(transaction=True, databases=OUTBOXES)


def run_and_check(week):
    week.run()

    for book in week.ledger.books.values():
        assert book.accepted_count, f"{book.hook.name} never got an event."
        if book.hook.buffer_seconds:  # The last batch is still being collected.
            assert all(entry.due_from > week.clock.now() for entry in book.get_undelivered())
        elif TENANTS[book.hook.tenant].recovers:
            assert not book.get_undelivered()
    # The week must have reached the assertions that matter.
    assert set(+week.actions) == {"enable", "recover", "dismiss"}
    assert set(+week.invariants.alerts.seen) >= {"deliveries", "network", "pruning", "counts"}
    fragile = week.ledger.books["acme-subject"]
    assert fragile.unreached_count >= fragile.hook.disable_after[0]
    assert set(+week.pages.seen) >= {"missed", "retrying", "waiting", "Working", "Failing", "Delayed"}
    debounced = week.ledger.books["steady-latest"]
    assert min(debounced.superseded_count, debounced.delayed_count, week.cancelled_count) > 0
    comparisons = week.invariants.comparisons
    assert set(+comparisons) >= {"not_polled", "suspended", "buffered", "no heartbeat", "owner emails"}
    for trouble in ("deployments", "maintenance", "suspension", "pruning"):
        assert comparisons[f"heartbeat despite {trouble}"], trouble
    assert comparisons["range"] < comparisons["exact"] / 20


@pytest.mark.long
def test_a_week_in_coarse_steps(installation):
    run_and_check(Week(installation, SEED, **COARSE))


@pytest.mark.chaos
@pytest.mark.parametrize("seed", [2, 3])
def test_a_week_in_fine_steps(installation, seed):
    run_and_check(Week(installation, seed, **FINE))
