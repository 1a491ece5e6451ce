"""`erase_events()` erases one person's data, and only if the caller's transaction commits."""

from datetime import datetime
from time import sleep

import pytest
from django.contrib.auth.models import Group
from django.db import connections, transaction
from django.test.utils import CaptureQueriesContext
from django.utils import timezone

from tests.support.actions.builders import OPERATOR, make_endpoint
from tests.support.actions.erasing import find_in_databases, find_markers, gone_on
from tests.support.pipeline.driving import committed_in_both
from tests.support.pipeline.receiver import Receiver, reply
from webhooks_app import broadcast, emit, erase_events
from webhooks_app.actions.deliveries.replay import replay
from webhooks_app.actions.retention.erase_criteria import MAX_OWNERS
from webhooks_app.destinations import https
from webhooks_app.exceptions import InvalidRequest
from webhooks_app.models import AuditEntry, Event, Job, OutboxEntry
from webhooks_app.worker import inline

pytestmark = committed_in_both

ALIASES = ("default", "second")
# Each neighbor differs from Ann in as little as the selections allow.
PEOPLE = {
    "ann": {
        "tenant": "acme",
        "owner": ("order", 7),
        "identity": "7",
        "subject": "Order 7",
        "channels": ["a"],
    },
    "bob": {
        "tenant": "acme",
        "owner": ("order", 70),
        "identity": "70",
        "subject": "order 7",
        "channels": ["aa"],
    },
    "cy": {"tenant": "acme", "owner": ("invoice", 7), "identity": "07", "subject": "#7"},
    "di": {"tenant": "birch", "owner": ("order", 8), "identity": "8", "subject": "Order 8"},
}


@pytest.fixture(autouse=True)
def _outboxes(network):
    network(OUTBOX_DATABASES=list(ALIASES))


@pytest.fixture
def receiver(monkeypatch):
    scripted = Receiver()
    monkeypatch.setattr(https, "transport", lambda: scripted)
    return scripted


def emit_about(name, marker="", *, using="default", **values):
    with transaction.atomic(using=using):
        data = {"text": f"marker-of-{name}-{marker}"}
        return emit("order.paid", data, using=using, **{**PEOPLE[name], **values}).id


def finish_jobs():
    for job in Job.objects.all():
        assert gone_on(job).state == "succeeded"


@pytest.mark.parametrize(
    "selection",
    [
        {"owner": ("order", 7)},
        *(
            pytest.param(selection, marks=pytest.mark.slow)
            for selection in (
                {"owner": [("order", 7), ("order", 9)], "tenant": "acme"},
                {"identity": 7},
                {"subject": "Order 7"},
                {"channel": "a"},
                None,
            )
        ),
    ],
    ids=lambda selection: "-".join(selection or ["event_id"]),
)
def test_dump_has_the_markers_of_everyone_else(receiver, selection):
    endpoint = make_endpoint(tenant_id=None)
    receiver.always(endpoint, lambda request: reply(200, body=request.body, x_echo=request.body.decode()))
    ids = {name: [emit_about(name, f"sent-{alias}", using=alias) for alias in ALIASES] for name in PEOPLE}
    inline.run()
    replay(OPERATOR, endpoint, event_ids=[event_ids[0] for event_ids in ids.values()], webhook_id="new")
    inline.run()
    for stage in ("pending", "quarantined", "waiting"):
        for name in PEOPLE:
            ids[name] += [emit_about(name, f"{stage}-{alias}", using=alias) for alias in ALIASES]
        if stage == "pending":
            inline.fan_out()
        for alias in ALIASES if stage == "quarantined" else ():
            OutboxEntry.objects.using(alias).filter(dispatched_at=None).update(set_aside_at=timezone.now())
    markers = [
        f"marker-of-{name}-{stage}-{alias}"
        for name in PEOPLE
        for stage in ("sent", "pending", "quarantined", "waiting")
        for alias in ALIASES
    ]
    before = find_markers(markers)
    assert all(before.values())
    assert "default.webhooks_app_attempt.reply_body" in before["marker-of-ann-sent-second"]

    selection = selection or {"event_id": ids["ann"]}
    job_id = erase_events(**selection, all_tenants=selection.keys().isdisjoint({"tenant", "event_id"}))
    finish_jobs()

    assert find_markers(markers) == {
        marker: set() if "-ann-" in marker else places for marker, places in before.items()
    }
    assert Job.objects.values_list("public_id", "total", "done", "params").get() == (job_id, 9, 9, {})
    receiver.requests.clear()
    inline.run()
    sent = b"".join(request.body for request in receiver.requests)
    assert (b"marker-of-ann" in sent, sent.count(b"marker-of-")) == (False, 12)


@pytest.mark.parametrize("has_outbox", [True, False])
@pytest.mark.parametrize("alias", ALIASES)
@pytest.mark.parametrize("commits", [True, False])
def test_erasure_follows_the_transaction(network, alias, has_outbox, commits):
    if not has_outbox:
        network(OUTBOX_DATABASES=["default"])
    emit_about("ann", "earlier")
    with transaction.atomic(using=alias):
        erase_events(owner=("order", 7), tenant="acme")
        if has_outbox:
            emit_about("ann", "after-the-call", using=alias)
        transaction.set_rollback(not commits, using=alias)
    sleep(0.005)  # The cutoff allows for clocks that are rounded to a millisecond.
    emit_about("ann", "later")
    inline.fan_out()
    finish_jobs()
    remaining = [
        marker for marker in ("earlier", "after-the-call", "later") if find_in_databases(f"ann-{marker}")
    ]
    assert remaining == (["later"] if commits else ["earlier", "later"])
    assert (
        Job.objects.count() == AuditEntry.objects.filter(action="payloads.erasure_begun").count() == commits
    )
    assert not Event.objects.exclude(type="order.paid").exists()
    assert not OutboxEntry.objects.using("second").exists()


@pytest.mark.parametrize("alias", ALIASES)
def test_request_survives_a_crash_after_the_commit(alias):
    emit_about("ann", using=alias)
    with transaction.atomic(using=alias):
        erase_events(identity=7, tenant="acme")
        connections[alias].run_on_commit.clear()
    erase_events(channel="other", all_tenants=True)  # It reads the broadcasts that wait in an outbox.
    inline.fan_out()
    finish_jobs()
    assert not find_in_databases("marker-of-ann")


def test_rollback_keeps_the_broadcasts_of_a_channel():
    with transaction.atomic():
        broadcast("terms.updated", {}, channels=["a"])
    for commits, state in ((False, "queued"), (True, "cancelled")):
        with transaction.atomic(using="second"):
            erase_events(channel="a", all_tenants=True)
            transaction.set_rollback(not commits, using="second")
        assert Job.objects.get(kind="broadcast").state == state


@pytest.mark.slow
def test_call_reads_no_events():
    emit_about("ann"), emit_about("cy")
    inline.fan_out()
    emit_about("ann")
    with CaptureQueriesContext(connections["default"]) as queries:
        erase_events(owner=[("order", number) for number in range(MAX_OWNERS)], all_tenants=True)
    assert not [query for query in queries if "_event" in query["sql"] or "_outboxentry" in query["sql"]]
    finish_jobs()
    assert OutboxEntry.objects.get().owner_kind == "invoice"


def test_event_id_of_a_tenant_is_the_one_that_it_chose():
    first, second = (emit_about(name, event_id="paid-7") for name in ("ann", "di"))
    assert first != second
    erase_events(event_id="paid-7", tenant="birch")
    finish_jobs()
    assert OutboxEntry.objects.get().event_id == first


@pytest.mark.parametrize("arguments", [{"owner": []}, {"event_id": [], "tenant": "acme"}])
def test_empty_list_erases_nothing(arguments):
    assert erase_events(**arguments) is None
    assert not Job.objects.exists()


@pytest.mark.parametrize(
    ("arguments", "path", "message"),
    [
        ({}, "tenant", "give a tenant, an owner"),
        ({"tenant": "acme", "identity": None}, "identity", "must not be None"),
        ({"tenant": "acme", "owner": None}, "owner", "must be a model instance"),
        ({"tenant": "acme", "event_id": None}, "event_id", "must not be None"),
        ({"tenant": "acme", "subject": ""}, "subject", "must have 1 to 256"),
        ({"owner": Group.objects.all()}, "owner", "must not be a queryset"),
        ({"owner": Group.objects}, "owner", "must not be a queryset"),
        ({"owner": Group()}, "owner", "has no primary key"),
        ({"owner": ["7", "8"]}, "owner", "must be a model instance"),
        ({"owner": ("order", None)}, "owner", "must not be None"),
        ({"owner": [("order", number) for number in range(MAX_OWNERS + 1)]}, "owner", "1 to 10,000"),
        ({"event_id": "a.b"}, "event_id", "1 to 64 characters"),
        ({"identity": [7, 8]}, "identity", "must be a string"),
    ],
)
def test_mistakes_are_rejected(arguments, path, message):
    with pytest.raises(InvalidRequest, match=message) as caught:
        erase_events(**arguments)
    assert [name for name, _ in caught.value.errors] == [path]
    assert not Job.objects.exists()


def test_worker_that_knows_no_owners_cannot_read_the_job():
    """It would ignore the owner, and erase the whole tenant."""
    erase_events(owner=("order", 7), tenant="acme")
    with pytest.raises(ValueError, match="Invalid isoformat"):
        datetime.fromisoformat(Job.objects.get().params["before"].removeprefix("channel:"))


@pytest.mark.parametrize("selection", [{"owner": ("order", 7)}, {"identity": 7}])
def test_schema_of_django_tenants_needs_a_tenant(monkeypatch, selection):
    """Every schema has its own order 7."""
    emit_about("ann"), emit_about("ann", tenant="birch")
    with monkeypatch.context() as patch:
        patch.setattr(connections["default"], "schema_name", "acme", raising=False)
        with pytest.raises(InvalidRequest, match="is required in a tenant's schema"):
            erase_events(**selection)
        erase_events(**selection, tenant="acme")
    finish_jobs()
    assert OutboxEntry.objects.get().tenant_id == "birch"
