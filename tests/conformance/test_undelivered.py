"""Every interface reports the same undelivered events, until they are recovered or dismissed."""

import re
from datetime import datetime

import pytest
from django.core import mail
from django.urls import reverse

from tests.conformance.driving import now
from tests.conformance.simulation import OK, SERVER_ERROR
from tests.support.net.servers import reply
from webhooks_app import endpoints
from webhooks_app.actions.deliveries import eligible
from webhooks_app.models import Downtime, Event, Tenant
from webhooks_app.notifications.incidents import send_owner_emails
from webhooks_app.ops.undelivered import counts, downtime
from webhooks_app.ops.undelivered.account import load_account

from .missed import REJECTED, assert_missed, monitor, switch

__all__ = ["assert_missed", "monitor"]


def lose_events(simulation):
    """Let two events fail, and disable the endpoint twice, for three and then one matching event."""
    simulation.consumer.answer(REJECTED, REJECTED)
    simulation.emit(3)
    for count in (3, 1):
        switch(simulation, enabled=False)
        simulation.emit(count)
        simulation.emit(type="invoice.sent")
        simulation.emit(tenant="other")
        switch(simulation, enabled=True)
        simulation.emit()


@pytest.mark.slow
def test_loss_on_friday_is_shown_on_monday_and_one_recovery_sends_it(simulation, monitor, assert_missed):
    simulation.subscribe("standard", events=["unused"])
    simulation.emit(4)
    endpoints.delete(simulation.endpoint)
    simulation.wait(minutes=5)
    endpoint = simulation.subscribe("strict", events=["order.*"])
    first_at = now()
    lose_events(simulation)
    simulation.wait(days=3)
    downtime.delete_settled_downtimes()
    assert_missed(endpoint, 6)
    undelivered = monitor.health(endpoint)["undelivered"]
    assert (undelivered["reason"], undelivered["fixed_by"]) == ("missed", "receiver")
    since = datetime.fromisoformat(undelivered["oldest_at"])
    assert abs((since - first_at).total_seconds()) < 1
    before = simulation.requests
    simulation.act(lambda: endpoints.recover(endpoint, since=since))
    assert simulation.requests - before == 6
    assert_missed(endpoint, 0)
    downtime.delete_settled_downtimes()
    assert not Downtime.objects.exists()


@pytest.mark.slow
@pytest.mark.parametrize("interface", ["python", "api", "admin", "portal"])
def test_dismissed_events_stay_recoverable(simulation, monitor, client, assert_missed, interface):
    endpoint = simulation.subscribe("strict", events=["order.*"])
    lose_events(simulation)
    {
        "python": lambda: endpoints.dismiss_missed(endpoint),
        "api": lambda: monitor.api.post(f"/webhooks/{endpoint.public_id}/dismiss"),
        "admin": lambda: client.post(
            reverse("admin:webhooks_app_endpoint_verb", args=[endpoint.pk, "dismiss"])
        ),
        "portal": lambda: client.post(reverse("webhooks_portal:act", args=[endpoint.public_id, "dismiss"])),
    }[interface]()
    assert_missed(endpoint, 0)
    simulation.wait(minutes=5)
    simulation.consumer.answer(REJECTED)
    simulation.emit(2)
    assert_missed(endpoint, 1)
    assert endpoints.recover(endpoint, since=endpoint.created_at).total == 7


@pytest.mark.slow
def test_missed_events_count_within_the_tenants_retention(simulation, assert_missed):
    endpoint = simulation.subscribe("strict", events=["order.*"])
    Tenant.objects.update_or_create(id="acme", defaults={"retention_days": 2})
    lose_events(simulation)
    simulation.wait(days=1)
    assert_missed(endpoint, 6)
    simulation.wait(days=1)
    assert_missed(endpoint, 0)


@pytest.mark.slow
@pytest.mark.parametrize("tenant_id", ["acme", None])
def test_only_matching_events_are_missed_while_disabled(simulation, monitor, tenant_id):
    endpoint = simulation.subscribe("standard", tenant_id=tenant_id, filter={"data.n": 1})
    simulation.consumer.answer(reply("410 Gone", b""))
    simulation.emit()
    assert not simulation.state.enabled
    simulation.emit(2)
    simulation.emit(data={"n": 2})
    simulation.wait(days=1)
    assert monitor.totals() == (0, 0, 3)
    assert load_account(endpoints.get(endpoint), now()).reason == "disabled"
    switch(simulation, enabled=True)
    simulation.emit(2)
    assert monitor.totals() == (0, 0, 3)


@pytest.mark.slow
def test_filter_whose_payloads_cannot_be_read(simulation, monitor, assert_missed):
    endpoint = simulation.subscribe("standard", filter={"data.n": 1})
    switch(simulation, enabled=False)
    simulation.emit(2)
    switch(simulation, enabled=True)
    Event.objects.update(outbox_alias="unavailable")
    downtime.delete_settled_downtimes()
    assert_missed(endpoint, 0)
    assert monitor.health(endpoint)["undelivered"]["is_capped"]
    assert monitor.api.get(f"/webhooks/{endpoint.public_id}/status").status_code == 200
    Event.objects.update(outbox_alias="default")
    assert_missed(endpoint, 2)


@pytest.mark.slow
@pytest.mark.parametrize("first", [1, 2])
def test_filter_with_more_events_than_are_read(simulation, monitor, monkeypatch, first):
    monkeypatch.setattr(eligible, "MAX_COUNTED_PAYLOADS", 3)
    monkeypatch.setattr(counts, "MAX_COUNTED", 3)
    endpoint = simulation.subscribe("standard", filter={"data.n": 1})
    switch(simulation, enabled=False)
    for number in (first, 2, 2, 1, 2, 1):
        simulation.emit(data={"n": number})
        simulation.wait(seconds=1)
    switch(simulation, enabled=True)
    downtime.delete_settled_downtimes()
    undelivered = monitor.health(endpoint)["undelivered"]
    assert (undelivered["missed"], undelivered["is_capped"]) == (2, True)


def test_waiting_and_retrying(simulation, monitor):
    endpoint = simulation.subscribe("standard", ordering="fifo")
    assert monitor.health(endpoint)["undelivered"]["reason"] is None
    simulation.consumer.always = SERVER_ERROR
    simulation.emit(4)
    assert monitor.counts(endpoint) == monitor.totals() == (3, 1, 0)


@pytest.mark.slow
@pytest.mark.parametrize(("module", "limit"), [(counts, "MAX_COUNTED"), (downtime, "MAX_SCANNED_EVENTS")])
def test_capped_count_says_so_and_its_recovery_covers_everything(
    simulation, monitor, monkeypatch, module, limit
):
    endpoint = simulation.subscribe("strict", events=["order.*"])
    lose_events(simulation)
    monkeypatch.setattr(module, limit, 2)
    downtime.delete_settled_downtimes()
    assert Downtime.objects.count() == 2
    assert monitor.health(endpoint)["undelivered"]["is_capped"]
    since = load_account(endpoints.get(endpoint), now()).missed_since
    assert endpoints.recover(endpoint, since=since).total == 6


def test_owner_email_counts_the_events_of_a_disabled_endpoint(simulation, monitor):
    endpoint = simulation.subscribe("standard")
    simulation.consumer.answer(reply("410 Gone", b""))
    simulation.emit()
    simulation.emit(4)
    simulation.wait(hours=1)
    send_owner_emails()
    switch(simulation, enabled=True)
    simulation.consumer.always = OK
    simulation.emit()
    send_owner_emails()
    assert [re.search(r"Missed events: (\d+)", message.body)[1] for message in mail.outbox] == ["5", "5"]
    assert monitor.counts(endpoint) == (0, 0, 5)


def test_a_delivery_whose_only_attempt_was_a_failed_probe_is_retrying(simulation, monitor):
    endpoint = simulation.subscribe("exponential", {"breaker": {"failures": 1}, "waits": [3600]})
    simulation.consumer.always = SERVER_ERROR
    simulation.emit()
    simulation.emit()
    assert monitor.counts(endpoint) == monitor.totals() == (1, 1, 0)

    simulation.wait(minutes=2)

    assert simulation.requests == 2
    assert monitor.counts(endpoint) == monitor.totals() == (0, 2, 0)


def test_a_recovered_delivery_that_was_never_attempted_is_waiting(simulation, monitor):
    endpoint = simulation.subscribe("standard")
    start = now()
    simulation.act(lambda: endpoints.pause(endpoint))
    simulation.emit()
    switch(simulation, enabled=False)
    switch(simulation, enabled=True)
    assert monitor.counts(endpoint) == (0, 0, 1)

    simulation.act(lambda: endpoints.recover(endpoint, start))

    assert monitor.counts(endpoint) == monitor.totals() == (1, 0, 0)
