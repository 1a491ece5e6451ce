"""The short run, without the operator's steps, must fail if one of the faults of version 0.4.0 comes back."""

import pytest
from django.db.models import Q

from tests.combinations.simulation import SHORT_RUN, Simulation
from tests.week.customers import OUTBOXES
from webhooks_app.actions.deliveries.periods import Period
from webhooks_app.actions.retention import erase_events
from webhooks_app.core.matching import debounce
from webhooks_app.core.states import DEAD_LETTERED
from webhooks_app.pipeline.deliveries.ending import finish_without_request

pytestmark = [pytest.mark.chaos, pytest.mark.django_db(transaction=True, databases=OUTBOXES)]


def assert_run_fails(installation, match):
    """The run stops at the first step that breaks the rule."""
    with pytest.raises(AssertionError, match=match):
        Simulation(installation, SHORT_RUN["seed"], operator_steps={}).run(SHORT_RUN["rounds"])


def test_debouncing_that_mistakes_the_owner_for_the_row(installation, monkeypatch):
    monkeypatch.setattr(debounce.Member, "object_key", "")

    assert_run_fails(installation, r"discarded <order\..*no newer event makes it obsolete")


def test_a_late_deletion_that_any_newer_event_discards(installation, monkeypatch):
    is_obsolete = debounce._is_obsolete

    def is_obsolete_either_way(older_type, newer_type):
        return is_obsolete(older_type, newer_type) or is_obsolete(newer_type, older_type)

    monkeypatch.setattr(debounce, "_is_obsolete", is_obsolete_either_way)

    assert_run_fails(installation, r"(discarded|skipped) <account\.deleted")


def test_periods_that_ignore_when_an_event_was_due(installation, monkeypatch):
    monkeypatch.setattr(Period, "build_due_filter", lambda *_: Q(pk__in=[]))

    assert_run_fails(installation, r"(omits events of its period:|should queue) \[.*<reminder\.due")


def test_an_erasure_that_counts_as_a_failure(installation, monkeypatch):
    def fail(tx, delivery_ids, now, *, reason):
        finish_without_request(tx, delivery_ids, now, state=DEAD_LETTERED, error="event_unavailable")

    monkeypatch.setattr(erase_events, "withdraw", fail)

    assert_run_fails(installation, "should be cancelled at .*(dead_lettered|failed_permanent)")
