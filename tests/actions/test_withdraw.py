"""`withdraw_events()`: its selection, its races and its interruptions. See also `tests/manual`."""

from datetime import datetime, timedelta

import pytest
from django.db import OperationalError, connections, transaction
from django.utils import timezone

from tests.support.actions.builders import (
    ALL,
    OPERATOR,
    leased,
    make_delivery,
    make_endpoint,
    make_event,
    tenant,
)
from tests.support.commands import run
from tests.support.pipeline.fixtures import receiver, wakes
from webhooks_app import Actor, broadcast, cancel_event, emit, on_event, withdraw_events
from webhooks_app.actions.deliveries.replay import replay
from webhooks_app.actions.jobs import withdraw
from webhooks_app.actions.jobs.job import cancel_job
from webhooks_app.exceptions import ActionError, Conflict, InvalidRequest, PermissionDenied
from webhooks_app.models import AuditEntry, Delivery, Event, Job, OutboxEntry
from webhooks_app.pipeline.fan_out import batch
from webhooks_app.worker import inline

__all__ = ["receiver", "wakes"]

OUTBOXES = ["default", "second"]
pytestmark = pytest.mark.django_db(databases=OUTBOXES)


@pytest.fixture(autouse=True)
def _outboxes(configure):
    hosts = {"hooks.customer.com": ["127.0.0.1"]}
    configure(OUTBOX_DATABASES=OUTBOXES, STATIC_HOSTS=hosts, ALLOW_NETWORKS=["127.0.0.0/8"])


def ago(**amount):
    return timezone.now() - timedelta(**amount)


def withdraw_orders(**options):
    return withdraw_events(**{"types": "order.paid", "since": ago(days=1), **options})


def send(using="default", **options):
    with transaction.atomic(using=using):
        return emit("order.paid", {}, **{"tenant": "acme", "using": using, **options}).id


def list_withdrawn():
    return set(Event.objects.exclude(cancelled_at=None))


def test_selection():
    selected = {make_event(), make_event(type="order.refund.created", environment="test")}
    for values in (
        {"type": "orders.paid"},
        {"type": "Order.paid"},
        {"tenant_id": "Acme"},
        {"tenant_id": None},
    ):
        make_event(**values)
    make_event(age=timedelta(hours=3), deliver_at=ago(hours=1))
    make_event(age=timedelta(minutes=1))

    result = withdraw_events(["order.*"], since=ago(hours=2), until=ago(minutes=2), tenant="acme")

    assert (result.events, list_withdrawn()) == (2, selected)


@pytest.mark.parametrize(
    "options",
    [
        *(
            {"types": types}
            for types in ([], "", None, "*", ["*"], [None], "order paid", "webhook.*", "typo")
        ),
        *({"tenant": value} for value in (None, "", " ", "a\x00", "x" * 129, ["acme"], "unknown")),
        *({"since": value} for value in (None, "1h", datetime.fromisoformat("2020-01-01"))),
        {"since": datetime.fromisoformat("2999-01-01T00:00Z")},
        {"until": datetime.fromisoformat("2020-01-01T00:00Z")},
    ],
    ids=repr,
)
def test_an_empty_or_invalid_selection_is_an_error(options):
    make_event()
    with pytest.raises(InvalidRequest):
        withdraw_orders(**options)
    assert not list_withdrawn()
    assert not Job.objects.exists()


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (["--since", "1d"], "required: --type"),
        (["--type", "order.paid"], "required: --since"),
        (["--type", "", "--since", "1d"], "--type must be an event type"),
        (["--type", "order.paid", "--since", ""], "--since: must be a time"),
        (["--type", "order.paid", "--since", "1d", "--until", ""], "--until: must be a time"),
        (["--type", "order.paid", "--since", "1d", "--tenant", ""], "--tenant must have 1 to 128"),
        (["--type", "order.paid", "--since", "1d", "--tenant", "b", "--tenant", "acme"], "takes one ID"),
        (["--type", "order.piad", "--since", "1d"], "no events match"),
    ],
)
def test_the_command_names_the_invalid_option(arguments, message):
    make_event()
    assert message in run("webhooks_withdraw", *arguments, "--yes").fault
    assert not list_withdrawn()


@pytest.mark.parametrize(
    "actor",
    [
        tenant(),
        Actor("key", "key_1", "platform", permissions=ALL),
        Actor("staff", "1", "platform", permissions=ALL),
        Actor("system", "tests", "platform", environment="test", permissions=ALL),
    ],
)
def test_only_an_unrestricted_operator_may_withdraw(actor):
    make_event()
    for dry_run in (True, False):
        with pytest.raises(PermissionDenied):
            withdraw_orders(actor=actor, dry_run=dry_run)


def test_the_report_counts_each_event_once_and_names_the_tenants_that_received_it():
    first, second, platform = make_endpoint(), make_endpoint(), make_endpoint(tenant_id=None)
    event = make_event()
    for endpoint in (first, second, platform):
        make_delivery(endpoint, event, state="delivered")
    make_delivery(platform, make_event(tenant_id="books"), state="delivered")
    make_delivery(first, state="exhausted")
    replay(OPERATOR, first, event_ids=[event.public_id], webhook_id="new")
    replay(OPERATOR, second, event_ids=[event.public_id], webhook_id="same")

    for result in (withdraw_orders(dry_run=True), withdraw_orders()):
        assert (result.events, result.delivered) == (3, 2)
        assert result.delivered_by_tenant == {None: 2, "acme": 1}
    assert len(list_withdrawn()) == 4
    assert sorted(Delivery.objects.values_list("state", flat=True)) == ["cancelled"] * 2 + ["delivered"] * 4
    begun, finished = AuditEntry.objects.filter(action__startswith="events.").order_by("pk")
    assert (begun.details["types"], begun.details["total"]) == (["order.paid"], 3)
    assert finished.details == {"withdrawn": 3, "delivered": 2, "unreachable": []}


@pytest.mark.parametrize(("state", "final_state"), [("exhausted", "cancelled"), ("delivered", "delivered")])
def test_the_job_waits_for_a_request_in_flight(monkeypatch, state, final_state):
    monkeypatch.setattr(withdraw, "POLL_INTERVAL_SECONDS", 0.0)
    delivery = make_delivery(make_endpoint(), **leased())
    delivered_at = timezone.now() if state == "delivered" else None

    def finish_request(job):
        if job.cursor == 3 and not job.finished_at:
            Delivery.objects.update(state=state, lease_until=None, first_delivered_at=delivered_at)

    result = withdraw_orders(progress=finish_request)

    delivery.refresh_from_db()
    assert (delivery.state, result.delivered) == (final_state, int(state == "delivered"))


@pytest.mark.parametrize("using", OUTBOXES)
def test_a_fan_out_that_read_the_entry_before_the_mark_sends_nothing(monkeypatch, receiver, using):
    make_endpoint()
    send(using)
    read_outbox = batch._read_outbox

    def read_and_withdraw(tx, outbox_alias, *arguments):
        selection = read_outbox(tx, outbox_alias, *arguments)
        if selection.entries and not Job.objects.exists():
            withdraw_orders()
        return selection

    monkeypatch.setattr(batch, "_read_outbox", read_and_withdraw)
    inline.run()
    inline.run()

    assert receiver.requests == []
    assert Delivery.objects.get().last_error == "event_cancelled"


def test_an_interrupted_withdrawal_can_be_run_again(monkeypatch, receiver):
    monkeypatch.setattr(withdraw, "BATCH_SIZE", 3)
    monkeypatch.setattr(withdraw, "DELIVERY_BATCH_SIZE", 4)
    make_endpoint()
    make_endpoint()
    for using in OUTBOXES * 5:
        send(using)
    for using in OUTBOXES:
        batch.fan_out_batch("default", using)

    def interrupt(job):
        raise KeyboardInterrupt

    with pytest.raises(KeyboardInterrupt):
        withdraw_orders(progress=interrupt)
    assert len(list_withdrawn()) == 2
    result = withdraw_orders()
    later_id = send()
    inline.run_jobs()
    inline.run()

    assert (result.events, result.job.done) == (10, 8)
    assert [later_id.encode() in request.body for request in receiver.requests] == [True, True]


def test_a_canceled_job_is_an_error_and_only_an_operator_cancels_it():
    make_event()

    def cancel(job):
        with pytest.raises(PermissionDenied):
            cancel_job(Actor("key", "key_1", "platform", permissions=ALL), job)
        cancel_job(OPERATOR, job)

    with pytest.raises(ActionError, match="it was canceled"):
        withdraw_orders(progress=cancel)


@pytest.mark.parametrize("failing_sql", ["COUNT(", "LIMIT", "UPDATE"])
def test_an_unreachable_outbox_fails_the_job_after_the_others(failing_sql):
    for using in OUTBOXES:
        send(using)

    def fail(execute, sql, *arguments):
        if failing_sql in sql:
            raise OperationalError
        return execute(sql, *arguments)

    with (
        connections["second"].execute_wrapper(fail),
        pytest.raises(ActionError, match=r"unreachable.*second"),
    ):
        withdraw_orders()
    assert OutboxEntry.objects.get().cancelled_at
    assert withdraw_orders().job.done == 1


def test_another_tenants_event_with_the_same_id_is_kept():
    other = make_event(tenant_id="books")
    entry = OutboxEntry.objects.get()
    entry.tenant_id = "acme"
    entry.save(using="second")

    assert withdraw_orders(tenant="acme").events == 1
    other.refresh_from_db()
    assert other.cancelled_at is None


@pytest.mark.parametrize("using", OUTBOXES)
def test_an_unfinished_broadcast_is_canceled(receiver, using):
    make_endpoint()
    with transaction.atomic(using=using):
        broadcast("order.paid", {}, using=using)
        broadcast("terms.updated", {}, using=using)

    with pytest.raises(Conflict, match="has not finished"):
        withdraw_orders(tenant="acme")
    assert withdraw_orders(dry_run=True).broadcasts == withdraw_orders().broadcasts == 1
    for _ in range(2):
        inline.run()
        inline.run_jobs()

    assert [b"terms.updated" in request.body for request in receiver.requests] == [True]


def test_listeners_are_not_called_and_cancel_event_is_unchanged():
    calls = []
    on_event()(lambda event: calls.append(event.event_id))
    kept_id = send(tenant="books")
    send()

    assert not cancel_event(kept_id, tenant="books")
    withdraw_orders(tenant="acme")
    inline.run()

    assert calls == [kept_id]
