"""The week that CI runs must fail if one of the faults of version 0.3.0 comes back."""

import pytest

from tests.week.customers import OUTBOXES
from tests.week.week import COARSE, SEED, Week
from webhooks_app.ops.undelivered import stalls
from webhooks_app.worker import polling

pytestmark = [pytest.mark.chaos, pytest.mark.django_db(transaction=True, databases=OUTBOXES)]


def run_until_failure(installation, match):
    """Return the note that lists the troubles of the step that failed."""
    with pytest.raises(AssertionError, match=match) as failure:
        Week(installation, SEED, **COARSE).run()
    return failure.value.__notes__[0]


def hide_stalls(monkeypatch, *codes):
    explain = stalls._explain

    def explain_unless_hidden(*args):
        stall = explain(*args)
        return None if stall and stall.cause.code in codes else stall

    monkeypatch.setattr(stalls, "_explain", explain_unless_hidden)


def test_a_process_on_standby_that_ignores_the_second_outbox(installation, monkeypatch):
    poll = polling.Poller.poll

    def poll_for_overdue_work_only(poller, **options):
        result = poll(poller, **options)
        is_standby = poller._is_standby(installation.clock.monotonic())
        if is_standby and not polling.has_overdue_work("default", result):
            result.outboxes = []
        return result

    monkeypatch.setattr(polling.Poller, "poll", poll_for_overdue_work_only)

    assert "lost_messages" in run_until_failure(installation, "Events were delayed .*outbox='second'")


def test_a_failing_tenancy_class_that_counts_as_a_suspension(installation, monkeypatch):
    hide_stalls(monkeypatch, "tenancy_error")

    assert "suspension_lookup_error" in run_until_failure(installation, "A stall was not reported")


def test_a_failing_secret_resolver_whose_attempts_count_as_progress(installation, monkeypatch):
    hide_stalls(monkeypatch, "secret_unavailable")

    assert "resolver_error" in run_until_failure(installation, "A stall was not reported.*cargo-vault")
