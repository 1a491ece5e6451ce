"""The CloudEvents attribute `seq` increases for each subject that a receiver sees."""

import json
import random
import threading
from collections import defaultdict

import pytest
from django.db import transaction

from tests.support.pipeline.driving import committed, committed_in_both, in_threads
from tests.support.timeouts import TIMEOUT_SECONDS
from webhooks_app import create_endpoint, emit, emit_many, endpoints
from webhooks_app.destinations import memory
from webhooks_app.models import OwnerSequence
from webhooks_app.pipeline.fan_out import batch
from webhooks_app.worker import inline

ORDER = {"owner": ("order", 7)}
NAMED = {"subject": "order/7"}


@pytest.fixture(autouse=True)
def _settings(configure):
    configure(QUEUE="poll", DEV_RECEIVERS=True, DESTINATIONS=["memory"])


def subscribe(name="events", **options):
    options = {"format": "cloudevents", "ordering": "fifo", **options}
    options["platform"] = "tenant" not in options
    return create_endpoint(f"memory://localhost/{name}", ["order.*"], **options).endpoint


def send(events, using="default"):
    with transaction.atomic(using=using):
        refs = emit_many([{"type": "order.paid", "data": {}, **event} for event in events], using=using)
    inline.run()
    return refs


def received(name="events"):
    return [json.loads(record.body) for record in memory.records_in(name)]


@pytest.mark.slow
@pytest.mark.parametrize("together", [True, False])
@pytest.mark.parametrize(
    ("events", "expected"),
    [
        ([ORDER, ORDER, NAMED, ORDER], [1, 2, 3, 4]),
        ([NAMED, ORDER, ORDER], [1, 2, 3]),
        ([{"owner": ("a/b", "c/d")}, {"subject": "a/b/c/d"}], [1, 2]),
        ([{**ORDER, "subject": "billing"}, {"subject": "billing"}], [1, 2]),
        ([{"owner": ("order", number), "subject": "billing"} for number in (7, 8, 7)], [1, 2, 3]),
        ([ORDER, {"owner": ("invoice", 1), **NAMED}], [1, 2]),
        # These events keep their owner's numbers, because no other sequence has their subjects.
        ([{**ORDER, **NAMED}] * 2, [1, 2]),
        ([ORDER, {**ORDER, "subject": "a"}, {**ORDER, "subject": "b"}, ORDER], [1, 2, 3, 4]),
        ([{**ORDER, "tenant": "a"}, {**NAMED, "tenant": "b"}], [1, 1]),
    ],
)
def test_numbers(db, events, expected, together):
    subscribe()
    for group in [events] if together else [[event] for event in events]:
        send(group)
    assert [(body["seq"], body["sequence"]) for body in received()] == [
        (str(number), f"{number:020}") for number in expected
    ]


@pytest.mark.slow
@committed_in_both
@pytest.mark.parametrize("alias", ["default", "second"])
def test_any_mix_increases_even_if_fan_outs_are_retried(configure, monkeypatch, alias):
    def fail_once(*_):
        monkeypatch.setattr(batch, "write_events", write_events)
        raise RuntimeError

    configure(OUTBOX_DATABASES=["default", "second"])
    subscribe()
    subscribe("envelopes", format="envelope")
    write_events = batch.write_events
    choose = random.Random(1).choice
    refs = []
    for number in range(12):
        if number % 2:
            monkeypatch.setattr(batch, "write_events", fail_once)
        owners = [None, ("order", 7), ("order", 8)]
        events = [
            {"owner": choose(owners), "subject": choose([None, "order/7", "billing"])} for _ in range(5)
        ]
        refs += send(events, alias)
    numbers = defaultdict(list)
    for body in received():
        if "subject" in body:
            numbers[body["subject"]].append(int(body["seq"]))
    assert set(numbers) == {"order/7", "order/8", "billing"}
    assert all(values == sorted(set(values)) for values in numbers.values()), numbers
    in_envelopes = {body["id"]: body["sequence"] for body in received("envelopes")}
    assert len(in_envelopes) == 60
    assert all(in_envelopes[ref.id] == ref.sequence for ref in refs if ref.sequence)


@pytest.mark.slow
@committed_in_both
@pytest.mark.parametrize("alias", ["default", "second"])
@pytest.mark.parametrize(
    ("other", "expected"),
    [
        # The receiver must be able to tell that the late event is older than the one that it has.
        (("order", 7), [("second", "2"), ("first", "1")]),
        (("order", 8), [("second", "1"), ("first", "2")]),
    ],
)
def test_event_whose_fan_out_failed_stays_older_than_its_owners_later_events(
    configure, monkeypatch, alias, other, expected
):
    def fail_for_first(tx, outbox_alias, events):
        if any(event.item.entry.type == "order.first" for event in events):
            raise RuntimeError
        return number_subjects(tx, outbox_alias, events)

    configure(OUTBOX_DATABASES=["default", "second"])
    subscribe()
    number_subjects = batch.number_subjects
    monkeypatch.setattr(batch, "number_subjects", fail_for_first)
    first = {"type": "order.first", "subject": "billing", **ORDER}
    send([first, {"type": "order.second", "subject": "billing", "owner": other}], alias)
    assert len(received()) == 1
    monkeypatch.setattr(batch, "number_subjects", number_subjects)
    monkeypatch.setattr(batch, "postponed_tenants", set)
    inline.run()
    assert [(body["type"].removeprefix("order."), body["seq"]) for body in received()] == expected


def test_replay_repeats_the_number(db):
    endpoint = subscribe()
    _, ref = send([NAMED, ORDER])
    endpoints.replay(endpoint, [ref.id], webhook_id="new")
    inline.run()
    assert [body["seq"] for body in received()] == ["1", "2", "2"]


def test_events_with_only_an_owner_add_no_subject_counter(db):
    send([ORDER, ORDER])
    assert OwnerSequence.objects.count() == 1


@committed
@pytest.mark.pg
def test_fan_out_does_not_wait_for_a_transaction_that_holds_the_owner():
    holding = threading.Event()
    sent = threading.Event()

    @transaction.atomic
    def hold():
        emit("order.paid", {}, **ORDER)
        holding.set()
        assert sent.wait(TIMEOUT_SECONDS)

    def send_meanwhile():
        assert holding.wait(TIMEOUT_SECONDS)
        send([NAMED])
        assert len(received()) == 2
        sent.set()

    subscribe()
    send([ORDER])
    in_threads(hold, send_meanwhile)
    inline.run()
    assert [body["seq"] for body in received()] == ["1", "2", "3"]
