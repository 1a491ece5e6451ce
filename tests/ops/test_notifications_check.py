"""The doctor and the metrics report when the runs that send alerts do not complete."""

import re
from contextlib import suppress
from unittest.mock import patch

import pytest

from tests.support.pipeline.fixtures import clock
from webhooks_app.notifications import thread
from webhooks_app.ops import doctor, metrics

__all__ = ["clock"]

pytestmark = pytest.mark.django_db


def read_levels():
    (check,) = (row.check for row in doctor.CHECKS if row.subject == "notifications")
    return [str(finding.level) for finding in check()]


def read_age_minutes():
    body, _ = metrics.exposition("text/plain")
    found = re.search(rb"^webhook_notifications_age_seconds (.+)$", body, re.MULTILINE)
    return found and float(found[1]) // 60


def run(**failure):
    with (
        patch.object(thread, "send_heartbeat"),
        patch.object(thread, "send_alerts"),
        patch.object(thread, "send_owner_emails", **failure),
        suppress(OSError),
    ):
        thread.send_notifications()


@pytest.mark.slow
@pytest.mark.parametrize(
    "setting",
    [
        {"ALERT_EMAILS": ["ops@shop.example"]},
        {"OWNER_EMAILS": "tests.support.pipeline.tenancy.get_contact"},
        {"HEARTBEAT_SECRET_URL": "https://monitor.customer.com/ping"},
    ],
)
@pytest.mark.parametrize("has_completed", [False, True])
def test_runs_that_do_not_complete_are_reported(setting, has_completed, network, clock):
    network(**setting)
    assert (read_levels(), read_age_minutes()) == (["warning"], None)
    run(side_effect=None if has_completed else OSError)
    clock.advance(minutes=14)
    assert read_levels() == ["ok"]
    clock.advance(minutes=2)
    run(side_effect=OSError)
    assert (read_levels(), read_age_minutes()) == (["failed"], 16)
    run()
    assert (read_levels(), read_age_minutes()) == (["ok"], 0)


def test_nothing_is_reported_without_notifications(clock):
    run()
    clock.advance(days=1)
    assert (read_levels(), read_age_minutes()) == ([], None)
