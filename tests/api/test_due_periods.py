"""A period includes the delayed events that were due in it, and such events stay missed after retention."""

import pytest
from django.core import mail
from django.urls import reverse

from tests.support.pipeline.delays import OPERATOR, account_of, later, outcomes
from tests.support.pipeline.driving import ALIAS
from tests.support.pipeline.factories import EndpointFactory, emit_for
from tests.support.pipeline.fixtures import clock, receiver, wait, wakes
from tests.support.pipeline.receiver import reply
from webhooks_app.actions.deliveries import missed
from webhooks_app.actions.endpoints.lifecycle import disable, enable
from webhooks_app.actions.jobs.recover import count_recoverable_since
from webhooks_app.actions.retention.prune import prune
from webhooks_app.db.transactions import db_now
from webhooks_app.models import Tenant
from webhooks_app.notifications.incidents import send_owner_emails
from webhooks_app.ops.undelivered.counts import list_newest_failed
from webhooks_app.ops.undelivered.totals import count_undelivered
from webhooks_app.portal.delivery_filters import DeliveryFilterForm
from webhooks_app.worker.jobs import run_jobs

__all__ = ["clock", "receiver", "wait", "wakes"]

pytestmark = [pytest.mark.django_db(transaction=True), pytest.mark.usefixtures("wait", "tenants")]
scopes = pytest.mark.parametrize("tenant_id", ["a", None], ids=["tenant", "platform"])


def make_endpoint(tenant_id="a", waits=()):
    return EndpointFactory(tenant_id=tenant_id, events=["order.*"], policy_overrides={"waits": list(waits)})


def format_time(**offset):
    return later(**offset).strftime("%Y-%m-%dT%H:%M:%SZ")


def list_event_ids(client, path, **query):
    """Return the event IDs on all pages of a list."""
    event_ids = []
    while True:
        page = client.get(path + "?" + "&".join(f"{name}={value}" for name, value in query.items())).json()
        event_ids += [row["event_id"] for row in page["data"]]
        if not page["next_cursor"]:
            return event_ids
        query["cursor"] = page["next_cursor"]


def get_contact(endpoint):
    return ["it@acme.example"]


@pytest.fixture
def fail_on_the_due_day(receiver, wait):
    """Return a function that makes a delayed event fail, among events that belong to other days."""

    def fail(endpoint):
        receiver.script(endpoint, *[reply(503)] * 3)
        emit_for("a")
        emit_for("a", deliver_at=later(days=5))
        (due,) = emit_for("a", deliver_at=later(days=10))
        emit_for("a", deliver_at=later(days=15))
        for days in (0, 5, 5):
            wait(days=days, seconds=1)
        receiver.requests.clear()
        return due.id

    return fail


@pytest.mark.slow
@scopes
@pytest.mark.parametrize("operation", ["recover", "replay", "bulk-retry"])
def test_event_is_sent_again(api, receiver, wait, fail_on_the_due_day, tenant_id, operation):
    endpoint = make_endpoint(tenant_id)
    event_id = fail_on_the_due_day(endpoint)
    path = (
        "/deliveries/bulk-retry"
        if operation == "bulk-retry"
        else f"/webhooks/{endpoint.public_id}/{operation}"
    )
    for until, count in [({"until": format_time(hours=-1)}, 0), ({}, 1)]:
        result = api("platform").post(path, {"since": format_time(days=-1), **until}).json()
        assert result["queued" if operation == "replay" else "total"] == count
    run_jobs()
    wait(seconds=1)
    assert (receiver.ids(), outcomes(event_id)) == ([event_id], [("delivered", "")])


@pytest.mark.slow
@scopes
def test_event_is_listed(api, admin_client, fail_on_the_due_day, tenant_id):
    endpoint = make_endpoint(tenant_id)
    event_id = fail_on_the_due_day(endpoint)
    client = api("platform")
    since = format_time(days=-1)
    for path in ("/deliveries", f"/webhooks/{endpoint.public_id}/missed"):
        assert list_event_ids(client, path, since=since) == [event_id]
        assert list_event_ids(client, path, since=since, until=format_time(hours=1)) == [event_id]
        assert list_event_ids(client, path, since=since, until=format_time(hours=-1)) == []
        assert event_id in list_event_ids(client, path, since=format_time(days=-11), until=since)
    form = DeliveryFilterForm({"since": since})
    assert form.is_valid()
    assert [row.event.public_id for row in form.select(OPERATOR).select_all()] == [event_id]
    for query in ({"since": since}, {"period": "24h"}):
        page = admin_client.get(reverse("admin:webhooks_app_delivery_changelist"), query)
        assert [row.event.public_id for row in page.context["cl"].result_list] == [event_id]
    failed = list_newest_failed(endpoint, later(days=-1), later(), limit=10)
    assert [row.event.public_id for row in failed] == [event_id]
    assert list(count_recoverable_since(OPERATOR, endpoint, [later(days=-1), later(days=-6)]).values()) == [
        1,
        2,
    ]


@pytest.mark.slow
@scopes
@pytest.mark.parametrize("limit", [1, 2, 25])
def test_pages_of_missed_events_that_were_never_queued(api, receiver, wait, monkeypatch, tenant_id, limit):
    monkeypatch.setattr(missed, "CHUNK_SIZE", 2)
    endpoint = make_endpoint(tenant_id)
    disable(OPERATOR, endpoint)
    expected = []
    for _ in range(3):
        expected += emit_for("a", deliver_at=later(days=10))
        emit_for("a", 3)
    emit_for("a", deliver_at=later(days=15))
    wait(seconds=0)
    wait(days=10, seconds=1)
    expected += emit_for("a", 3)
    wait(seconds=1)
    enable(OPERATOR, endpoint)
    client = api("platform")
    path = f"/webhooks/{endpoint.public_id}"
    listed = list_event_ids(client, f"{path}/missed", since=format_time(days=-1), limit=limit)
    assert listed == [ref.id for ref in reversed(expected)]
    client.post(f"{path}/recover", {"since": format_time(days=-1)})
    run_jobs()
    wait(seconds=1)
    assert sorted(receiver.ids()) == sorted(listed)


@pytest.mark.slow
@scopes
def test_event_that_expires_with_its_retention_period_is_missed(api, receiver, wait, configure, tenant_id):
    configure(OWNER_EMAILS=f"{__name__}.get_contact", RETENTION_DAYS=30)
    endpoint = make_endpoint(tenant_id, waits=[1_800] * 20)
    receiver.always(endpoint, reply(503))
    (ref,) = emit_for("a", deliver_at=later(days=29, hours=22))
    wait(seconds=0)
    wait(days=29, hours=22)
    for _ in range(8):
        wait(minutes=30)
    prune()
    assert outcomes(ref.id)[0][0] == "expired"
    client = api("platform")
    path = f"/webhooks/{endpoint.public_id}"
    account = account_of(endpoint)
    assert (account.missed, account.recoverable, count_undelivered(db_now(ALIAS)).missed) == (1, 0, 1)
    assert list_event_ids(client, f"{path}/missed") == [ref.id]
    assert list_event_ids(client, f"{path}/missed", since=format_time(days=-1)) == [ref.id]
    assert client.post(f"{path}/recover", {"since": format_time(days=-1)}).json()["total"] == 0
    send_owner_emails()
    assert "Missed events: 1" in mail.outbox[-1].body
    wait(days=30)
    assert (account_of(endpoint).missed, list_event_ids(client, f"{path}/missed")) == (0, [])


@pytest.mark.slow
@scopes
def test_event_whose_retention_period_was_shortened_is_missed(api, wait, tenant_id):
    endpoint = make_endpoint(tenant_id)
    (ref,) = emit_for("a", deliver_at=later(days=10))
    wait(seconds=0)
    Tenant.objects.update(retention_days=2)
    wait(days=3)
    prune()
    listed = list_event_ids(api("platform"), f"/webhooks/{endpoint.public_id}/missed")
    assert (account_of(endpoint).missed, listed) == (1, [ref.id])


def test_recovered_event_that_expires_is_missed(api, receiver, wait):
    endpoint = make_endpoint()
    disable(OPERATOR, endpoint)
    emit_for("a", deliver_at=later(days=29))
    wait(seconds=0)
    wait(days=29, hours=1)
    enable(OPERATOR, endpoint)
    receiver.always(endpoint, reply(503))
    api().post(f"/webhooks/{endpoint.public_id}/recover", {"since": format_time(days=-1)})
    run_jobs()
    wait(seconds=1)
    wait(days=2)
    assert account_of(endpoint).missed == 1


def test_event_is_listed_if_no_worker_ran_until_after_the_period(api, receiver, wait):
    make_endpoint()
    (ref,) = emit_for("a", deliver_at=later(hours=2))
    wait(hours=10)

    period = {"since": format_time(hours=-9), "until": format_time(hours=-7)}
    assert list_event_ids(api("platform"), "/deliveries", **period) == [ref.id]
