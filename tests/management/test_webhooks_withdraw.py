"""`webhooks_withdraw` selects by either time, and its printed command withdraws what it counted."""

import subprocess
from datetime import timedelta

import pytest
from django.db import transaction
from django.utils import timezone

from tests.support.actions.builders import OPERATOR, make_delivery, make_endpoint, make_event
from tests.support.commands import confirm, run
from tests.support.pipeline.fixtures import clock, receiver, wait, wakes
from webhooks_app import broadcast, emit, endpoints, withdraw_events
from webhooks_app.actions.deliveries.replay import replay
from webhooks_app.actions.jobs import broadcast as broadcast_job
from webhooks_app.actions.jobs.runner import run_batch, run_until_finished
from webhooks_app.actions.jobs.withdraw import Selection, start_withdrawal
from webhooks_app.models import Delivery, Event, Job, OutboxEntry

__all__ = ["clock", "receiver", "wait", "wakes"]

pytestmark = pytest.mark.django_db


@pytest.fixture(autouse=True)
def _network(configure, receiver, wait):
    hosts = {"hooks.customer.com": ["127.0.0.1"]}
    configure(OUTBOX_DATABASES=["default"], STATIC_HOSTS=hosts, ALLOW_NETWORKS=["127.0.0.0/8"])


def count(*arguments, **options):
    return run("webhooks_withdraw", "--type", "order.*", *arguments, **options)


def list_withdrawn():
    return set(OutboxEntry.objects.exclude(cancelled_at=None).values_list("event_id", flat=True))


@pytest.mark.parametrize("until", [None, "15m"])
@pytest.mark.slow
def test_the_printed_command_withdraws_what_was_counted(wait, until):
    """The count is at minute 40, and the period runs from minute 5 to minute 25 or has no end."""
    endpoints.pause(make_endpoint())
    endpoints.update(make_endpoint(), debounce={"quiet_seconds": 3600, "max_seconds": 3600})
    expected = set()

    def is_inside(minute):
        return minute >= 5 and (until is None or minute < 25)

    def emit_events(minute):
        for offset in (-14_400, -30, -10, 0, 10, 50):
            for deliver_at in (None, timezone.now() + timedelta(days=1)):
                event_id = f"own_{minute}_{offset}_{bool(deliver_at)}"
                times = {"occurred_at": timezone.now() + timedelta(minutes=offset), "deliver_at": deliver_at}
                with transaction.atomic():
                    emit("order.paid", {}, tenant="acme", event_id=event_id, subject=event_id, **times)
                if minute < 40 and is_inside(minute):
                    expected.add(event_id)
        wait(minutes=10)

    for minute in (0, 10, 20, 30):
        emit_events(minute)
    preview = count("--since", "35m", until=until)
    wait(minutes=10)
    emit_events(50)
    confirm(preview)

    assert preview.out.splitlines()[0].endswith(f": {len(expected)}")
    assert list_withdrawn() == expected
    assert (
        set(Delivery.objects.filter(state="cancelled").values_list("event__public_id", flat=True)) == expected
    )


def test_a_job_that_is_run_without_as_of_still_leaves_out_later_events(clock):
    counted = make_event()
    selection = Selection(["order.*"], timezone.now() - timedelta(days=1), as_of=timezone.now())
    clock.advance(minutes=1)
    make_event(recorded_at=timezone.now())
    job = start_withdrawal(OPERATOR, selection)
    del job.params["as_of"]
    job.save()

    assert run_until_finished(job).state == "succeeded"
    assert list_withdrawn() == {counted.public_id}


@pytest.mark.parametrize("tenant", ["-1", "--yes", "0", 'O\'Neil & "Söhne" $HOME `echo`; *'])
def test_the_printed_command_survives_a_shell(tenant, tmp_path):
    make_event()
    event = make_event(tenant_id=tenant)
    command = count("--since=2h", f"--tenant={tenant}", "--settings=shop.eu").out.splitlines()[-1]

    words = subprocess.check_output(["sh", "-c", f"printf '%s\\n' {command}"], text=True, cwd=tmp_path)

    assert "--settings=shop.eu" in words.splitlines()
    run(*words.splitlines()[2:])
    assert list_withdrawn() == {event.public_id}


@pytest.mark.parametrize("yes", [False, True])
def test_types_that_match_nothing_are_named(yes):
    make_event()
    make_event(type="card.old", age=timedelta(days=1))
    with transaction.atomic():
        broadcast("terms.updated", {})
    types = [f"--type={name}" for name in ("order.paid", "order.piad", "terms.*", "card.*")]

    assert "match no events: order.piad, card.*\n" in count("--since=2h", *types, yes=yes).out


@pytest.mark.parametrize("later_batches", [1, 3], ids=["unfinished", "finished"])
def test_all_events_of_a_broadcast_count_as_emitted_by_its_call(clock, monkeypatch, later_batches):
    monkeypatch.setattr(broadcast_job, "_wait_for_room", lambda *_: (1, []))
    for tenant_id in ("acme", "books", "cargo"):
        make_endpoint(tenant_id=tenant_id)
    with transaction.atomic():
        broadcast("order.paid", {})
    job = Job.objects.get()
    clock.advance(minutes=10)
    run_batch(job.pk)

    assert "no events match; check" in count("--since=5m").fault
    preview = count("--since=15m", "--until=5m")
    for _ in range(later_batches):
        clock.advance(minutes=1)
        run_batch(job.pk)
    confirm(preview)

    assert len(list_withdrawn()) == OutboxEntry.objects.count() == min(3, 1 + later_batches)


@pytest.mark.parametrize(("hours", "delivered"), [((2, 0.5), 1), ((0.5, -1), 0)])
def test_a_replay_copy_counts_as_emitted_with_its_original(hours, delivered):
    endpoint = make_endpoint()
    original = make_delivery(endpoint, state="exhausted").event
    make_event(age=timedelta(minutes=1))
    replay(OPERATOR, endpoint, event_ids=[original.public_id], webhook_id="new")
    Delivery.objects.exclude(event=original).update(state="delivered", first_delivered_at=timezone.now())
    since, until = (timezone.now() - timedelta(hours=age) for age in hours)

    result = withdraw_events("order.paid", since=since, until=until)

    assert (result.events, result.delivered) == (1, delivered)
    assert Event.objects.exclude(cancelled_at=None).count() == 1 + delivered
