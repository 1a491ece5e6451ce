"""A debouncing endpoint receives the newest event of each type and subject, and never an obsolete one."""

import random
from collections import defaultdict
from types import SimpleNamespace
from typing import NamedTuple

import pytest
from django.utils import timezone

from tests.support.pipeline.delays import OPERATOR, account_of, later, outcomes
from tests.support.pipeline.driving import check_invariants, claim, committed, send
from tests.support.pipeline.factories import EndpointFactory, emit_for
from tests.support.pipeline.receiver import OK, headers_of, reply
from webhooks_app.actions.deliveries.missed import list_missed_events
from webhooks_app.actions.deliveries.replay import replay
from webhooks_app.actions.endpoints import debounce
from webhooks_app.actions.endpoints.lifecycle import disable, enable, pause, resume
from webhooks_app.actions.endpoints.update import update_endpoint
from webhooks_app.actions.jobs.recover import recover
from webhooks_app.event_types.connections import connections
from webhooks_app.models import Delivery, EndpointState, Event, OutboxEntry
from webhooks_app.pipeline.delays import release
from webhooks_app.pipeline.statistics.totals import DEAD, read_totals
from webhooks_app.worker import inline
from webhooks_app.worker.jobs import run_jobs

pytestmark = [committed, pytest.mark.usefixtures("wait")]
DEBOUNCE = {"quiet_seconds": 30, "max_seconds": 100}
SUPERSEDED = [("cancelled", "superseded")]
orderings = pytest.mark.parametrize("ordering", ["none", "fifo", "subject"])


def make_endpoint(waits=(600,), **values):
    return EndpointFactory(
        **{"tenant_id": "a", "debounce": DEBOUNCE, "policy_overrides": {"waits": list(waits)}, **values}
    )


def publish(action="updated", tenant="a", **values):
    """Emit and fan out an event about one order."""
    (ref,) = emit_for(tenant, **{"type": f"order.{action}", "subject": "order/1", **values})
    inline.fan_out()
    return ref.id


def recover_all(endpoint):
    recover(OPERATOR, endpoint, since=later(days=-1))
    run_jobs()


def test_newest_of_a_batch_is_sent_and_the_others_are_no_failures(receiver, wait, monkeypatch, caplog):
    monkeypatch.setattr(release, "MAX_RELEASED", 20)
    target = EndpointFactory(tenant_id="a", events=["none"])
    endpoint = make_endpoint(dead_letter_to=target.public_id)
    refs = emit_for("a", 70, subject="order/1")
    (plain,) = emit_for("a")
    wait(seconds=0)
    wait(seconds=20)
    assert receiver.ids() == [plain.id]
    wait(seconds=11)
    recover_all(endpoint)
    wait(seconds=1)
    assert receiver.ids() == [plain.id, refs[-1].id]
    assert outcomes(refs[0].id) == SUPERSEDED
    assert (account_of(endpoint).missed, list_missed_events(OPERATOR, endpoint).rows) == (0, [])
    assert (read_totals()[DEAD, ""], EndpointState.objects.get(pk=endpoint.pk).dead_lettered) == (0, 0)
    assert Event.objects.count() == Delivery.objects.count() == 71
    assert "ended as" not in caplog.text
    check_invariants()


def test_keys(receiver, wait):
    make_endpoint(tenant_id=None)
    publish(subject=None, owner=("order", "1"))
    kept = [publish(), publish(tenant="b"), publish("paid"), publish(subject="order/2")]
    kept.append(publish(deliver_at=later(seconds=10)))
    wait(seconds=31)
    assert sorted(receiver.ids()) == sorted(kept)


def test_event_that_would_expire_does_not_wait(receiver, wait):
    make_endpoint()
    event_id = publish(expires_at=later(seconds=20))
    wait(seconds=0)
    assert receiver.ids() == [event_id]


def test_quiet_period_starts_at_emission(receiver, wait):
    make_endpoint()
    expected = []
    for _ in range(3):
        expected += [ref.id for ref in emit_for("a", subject="order/1")]
        wait(seconds=45)
        assert receiver.ids() == expected


def test_late_fan_out_leaves_the_rest_of_the_quiet_period(receiver, wait):
    make_endpoint()
    (ref,) = emit_for("a", subject="order/1")
    wait(seconds=20)
    assert receiver.ids() == []
    wait(seconds=11)
    assert receiver.ids() == [ref.id]


def test_longest_wait_starts_at_emission(receiver, wait, clock):
    make_endpoint()
    for _ in range(6):
        clock.advance(seconds=21)
        (newest,) = emit_for("a", subject="order/1")
    wait(seconds=0)
    assert receiver.ids() == [newest.id]


@pytest.mark.parametrize("unknown", [[0], [1], [0, 1]], ids=["older", "newer", "both"])
@pytest.mark.parametrize("is_model_event", [False, True])
def test_event_of_an_earlier_release_is_debounced_unless_it_may_be_about_a_row(
    receiver, wait, monkeypatch, unknown, is_model_event
):
    events = {"updated": "order.updated" if is_model_event else "user.updated"}
    connection = SimpleNamespace(model=None, events=events, watches=[])
    monkeypatch.setitem(connections, "model", connection)
    make_endpoint()
    event_ids = [ref.id for ref in emit_for("a", 2, type="order.updated", owner=("order", "1"))]
    OutboxEntry.objects.filter(event_id__in=[event_ids[index] for index in unknown]).update(row_key=None)
    wait(seconds=31)
    assert receiver.ids() == (event_ids if is_model_event else event_ids[1:])


@pytest.mark.parametrize("action", ["updated", "deleted"])
def test_recovery_skips_an_obsolete_event_of_an_earlier_release(receiver, wait, action):
    endpoint = make_endpoint()
    miss(endpoint, subject=None, owner=("order", "1"))
    newer = publish(action, subject=None, owner=("order", "1"))
    wait(seconds=31)
    Event.objects.update(row_key=None)
    recover_all(endpoint)
    wait(seconds=31)
    assert receiver.ids() == [newer]


def test_sequence_numbers_outrank_clocks(receiver, wait):
    make_endpoint()
    publish(owner=("order", "1"))
    newest = publish(owner=("order", "1"), occurred_at=later(minutes=-1))
    wait(seconds=31)
    assert receiver.ids() == [newest]


@pytest.mark.parametrize("other_owner", [None, ("payment", "1")])
@pytest.mark.parametrize("is_late", [False, True])
def test_sequence_numbers_outrank_clocks_beside_other_owners(receiver, wait, other_owner, is_late):
    endpoint = make_endpoint()
    older = {"owner": ("order", "1"), "occurred_at": later(seconds=-5)}
    if is_late:
        miss(endpoint, **older)
    else:
        publish(**older)
    newest = publish(owner=("order", "1"), occurred_at=later(seconds=-10))
    paid = publish("paid", owner=other_owner)
    wait(seconds=31)
    recover_all(endpoint)
    wait(seconds=1)
    assert receiver.ids() == [newest, paid]


@orderings
def test_predecessor_in_flight_is_superseded_when_it_fails(receiver, clock, wait, ordering):
    endpoint = make_endpoint(ordering=ordering, debounce={"quiet_seconds": 1})
    receiver.script(endpoint, reply(503))
    first = publish()
    clock.advance(seconds=2)
    record = send(claim(endpoint))
    second = publish()
    wait(seconds=2)
    assert receiver.ids() == [first]
    record()
    wait(seconds=2)
    assert (receiver.ids(), outcomes(first)) == ([first, second], SUPERSEDED)


@orderings
def test_deleted_waits_for_a_retrying_updated(receiver, wait, ordering):
    endpoint = make_endpoint(ordering=ordering)
    receiver.script(endpoint, reply(503))
    updated = publish()
    wait(seconds=31)
    deleted = publish("deleted")
    wait(seconds=31)
    wait(seconds=900)
    assert receiver.ids() == [updated, updated, deleted]


@orderings
@pytest.mark.parametrize("cause", ["failed", "disabled", "late commit", "replayed"])
def test_older_event_is_not_sent_after_a_newer_one(receiver, wait, ordering, cause):
    endpoint = make_endpoint(waits=(), ordering=ordering)
    occurred_at = timezone.now()
    if cause == "failed":
        receiver.script(endpoint, reply(503))
    if cause == "disabled":
        disable(OPERATOR, endpoint)
    updated = None if cause == "late commit" else publish()
    wait(seconds=31)
    enable(OPERATOR, endpoint)
    deleted = publish("deleted")
    wait(seconds=31)
    updated = updated or publish(occurred_at=occurred_at)
    recover_all(endpoint)
    if cause == "replayed":
        replay(OPERATOR, endpoint, event_ids=[updated], webhook_id="same")
    wait(seconds=31)
    assert (receiver.ids()[-1], account_of(endpoint).missed) == (deleted, 0)
    assert outcomes(updated) == ([("delivered", "")] if cause == "replayed" else SUPERSEDED)


def miss(endpoint, action="updated", **values):
    disable(OPERATOR, endpoint)
    event_id = publish(action, **values)
    enable(OPERATOR, endpoint)
    return event_id


@pytest.mark.slow
@pytest.mark.parametrize(
    "about", [{}, {"subject": None, "owner": ("order", "1")}], ids=["subject", "sequence owner"]
)
@pytest.mark.parametrize(
    ("older", "newer", "is_sent"),
    [
        ("customer.subscription.updated", "customer.subscription.deleted", False),
        ("user_updated", "user_deleted", False),
        ("OrderUpdated", "OrderDeleted", False),
        ("ORDER_UPDATED", "ORDER_DELETED", False),
        ("order.updated.v1", "order.deleted.v2", False),
        ("com.example.order.updated.v1", "com.example.order.deleted.v1", False),
        ("update.order", "delete.order", False),
        ("order.updated", "order.hard_deleted", False),
        ("order.updated", "order.deleted_by_admin", False),
        ("order.updated", "order.deleted.expired", False),
        ("order.updated", "order.purged", False),
        ("order.deleted.v2", "order.created.v2", False),
        ("OrderRemoved", "OrderCreated", False),
        ("delete.order", "create.order", False),
        ("order.deleted", "order.deleted", False),
        ("order.deleted.v2", "order.restored.v2", True),
        ("customer.deleted", "customer.refund_issued", True),
        ("customer.deleted", "customer.updated", True),
        ("customer.deleted", "customer.subscription.created", True),
        ("customer.deleted", "customer.created_invoice", True),
        ("customer.deleted", "customer.creation_failed", True),
        ("customer.deleted", "customer.purged", True),
        ("customer.subscription.deleted", "customer.created", True),
        ("customer.subscription.deleted", "customer.deleted", True),
        ("order.updated", "order.cancelled", True),
        ("updated", "deleted", False),
        ("customer.updated", "customer.subscription.deleted", True),
        ("order.paid", "delete.order.item", True),
        ("order.paid", "order.undeleted", True),
        ("OrderPaid", "OrderItemRemoved", True),
        ("order.paid", "order.remove_item", True),
        ("customer.erasure_requested", "customer.updated", True),
        ("customer.updated", "customer.deletion.cancelled", True),
        ("customer.erasure_requested", "customer.erased", False),
        ("customer.updated", "customer.deletion_completed", False),
        ("user.updated", "user.deleted_comment", True),
        ("user.updated", "user.removed_role.v2", True),
        ("UserUpdated", "UserDeletedComment", True),
        ("user.deleted_comment", "user.created", True),
        ("user.edited_comment", "user.deleted_comment", False),
        ("user.removed_from_team", "user.updated", True),
        ("user.added_to_team", "user.removed_from_team", False),
    ],
)
def test_deletions_are_recognized_in_common_spellings(receiver, wait, about, older, newer, is_sent):
    endpoint = make_endpoint()
    late = miss(endpoint, type=older, **about)
    last = publish(type=newer, **about)
    wait(seconds=31)
    recover_all(endpoint)
    wait(seconds=1)
    assert (receiver.ids(), account_of(endpoint).missed) == ([last, late] if is_sent else [last], 0)


@orderings
@pytest.mark.parametrize("newer", ["updated", "item.deleted"])
@pytest.mark.parametrize("cause", ["recovered", "late commit", "replayed"])
def test_late_event_is_sent_if_it_is_the_newest_of_its_type(receiver, wait, ordering, newer, cause):
    endpoint = make_endpoint(ordering=ordering)
    occurred_at = timezone.now()
    paid = None if cause == "late commit" else miss(endpoint, "paid")
    other = publish(newer)
    wait(seconds=31)
    paid = paid or publish("paid", occurred_at=occurred_at)
    if cause == "replayed":
        replay(OPERATOR, endpoint, event_ids=[paid], webhook_id="same")
    recover_all(endpoint)
    wait(seconds=31)
    assert (receiver.ids(), account_of(endpoint).missed) == ([other, paid], 0)


@pytest.mark.parametrize(
    ("older", "newer"),
    [("paid", "paid"), ("updated", "removed"), ("item.added", "deleted"), ("deleted", "created")],
)
def test_late_event_is_compared_with_more_than_the_last_deliveries(receiver, wait, older, newer):
    endpoint = make_endpoint()
    late = miss(endpoint, older)
    for event_type in [f"order.{newer}", *["invoice.updated"] * 7]:
        publish(type=event_type)
        wait(seconds=31)
    recover_all(endpoint)
    wait(seconds=1)
    assert (len(receiver.ids()), outcomes(late)) == (8, SUPERSEDED)


@pytest.mark.parametrize("newer", ["paid", "updated", "deleted"])
def test_newest_state_is_delivered_or_missed_if_a_newer_event_fails(receiver, wait, newer):
    endpoint = make_endpoint(state__last_success_at=later())
    paid = miss(endpoint, "paid")
    receiver.script(endpoint, reply(503), reply(503))
    failing = publish(newer)
    wait(seconds=31)
    replay(OPERATOR, endpoint, event_ids=[paid], webhook_id="same")
    wait(seconds=1)
    wait(hours=1)
    assert outcomes(paid) == ([("delivered", "")] if newer == "updated" else SUPERSEDED)
    assert [row.event.public_id for row in list_missed_events(OPERATOR, endpoint).rows] == [failing]
    assert account_of(endpoint).missed == 1
    recover_all(endpoint)
    wait(seconds=1)
    assert outcomes(failing) == [("delivered", "")]


@pytest.mark.parametrize("has_failed", [False, True])
def test_replaying_a_deletion_does_not_undo_it(receiver, wait, has_failed):
    endpoint = make_endpoint(waits=())
    updated = miss(endpoint, "updated")
    deleted = publish("deleted")
    wait(seconds=31)
    replay(OPERATOR, endpoint, event_ids=[deleted], webhook_id="same")
    if has_failed:
        receiver.script(endpoint, reply(503))
        wait(seconds=1)
    recover_all(endpoint)
    wait(seconds=1)
    assert (receiver.ids(), outcomes(updated)) == ([deleted, deleted], SUPERSEDED)


@pytest.mark.parametrize("ordering", ["fifo", "subject"])
def test_backlog_keeps_the_first_and_the_newest_of_a_subject(receiver, wait, ordering):
    endpoint = make_endpoint(ordering=ordering, waits=(3_000,))
    receiver.script(endpoint, reply(503))
    owner = ("account", "1")
    head = publish(owner=owner, subject="head")
    wait(seconds=31)
    rounds = []
    for number in range(8):
        rounds.append(
            [publish(owner=owner, subject=name) for name in (f"once/{number}", "order/1", "order/2")]
        )
        wait(seconds=31)
    wait(hours=2)
    between = [once for once, *_ in rounds[1:-1]]
    assert receiver.ids() == [head, head, *rounds[0], *between, *rounds[-1]]
    check_invariants()


@orderings
def test_pause_sends_only_the_newest(receiver, wait, ordering):
    endpoint = make_endpoint(ordering=ordering)
    pause(OPERATOR, endpoint)
    for _ in range(4):
        newest = publish()
        wait(seconds=200)
    resume(OPERATOR, endpoint)
    wait(seconds=0)
    assert receiver.ids() == [newest]


def test_recovery_sends_the_newest_of_each_type_in_order(receiver, wait):
    endpoint = make_endpoint()
    disable(OPERATOR, endpoint)
    created, _, updated, deleted = map(publish, ["created", "updated", "updated", "deleted"])
    enable(OPERATOR, endpoint)
    recover_all(endpoint)
    wait(seconds=0)
    assert receiver.ids() == [created, updated, deleted]


def test_turning_it_on_includes_pending_deliveries(receiver, wait):
    endpoint = make_endpoint(debounce=None)
    receiver.script(endpoint, reply(503), reply(503))
    created, updated = publish("created"), publish()
    wait(seconds=0)
    update_endpoint(OPERATOR, endpoint, {"debounce": DEBOUNCE})
    newest = publish()
    wait(seconds=31)
    wait(seconds=900)
    assert (receiver.ids()[2:], outcomes(updated)) == ([created, newest], SUPERSEDED)


def test_turning_it_off_ends_the_wait(receiver, wait):
    endpoint = make_endpoint(ordering="fifo")
    publish()
    updated = publish()
    delayed = publish(deliver_at=later(seconds=20))
    update_endpoint(OPERATOR, endpoint, {"debounce": None})
    deleted = publish("deleted")
    wait(seconds=0)
    assert (receiver.ids(), outcomes(delayed)) == ([updated, deleted], [("pending", "")])


@orderings
@pytest.mark.parametrize(("before", "after"), [(None, DEBOUNCE), (DEBOUNCE, None)], ids=["on", "off"])
def test_switching_loses_no_delivery_beyond_its_limit(receiver, wait, monkeypatch, ordering, before, after):
    monkeypatch.setattr(debounce, "MAX_CHANGED_DELIVERIES", 2)
    monkeypatch.setattr(release, "MAX_RELEASED", 2)
    monkeypatch.setattr(release, "MIN_ROWS_PER_QUERY", 2)
    endpoint = make_endpoint(debounce=before, ordering=ordering)
    event_ids = [publish(subject=f"order/{number}") for number in range(7)]
    update_endpoint(OPERATOR, endpoint, {"debounce": after})
    wait(seconds=31)
    assert sorted(receiver.ids()) == sorted(event_ids)
    check_invariants()


class Emitted(NamedTuple):
    key: tuple[str, str]
    action: str
    age: int
    second: int


def is_obsolete(event, newer):
    return event.action == newer.action or newer.action == "deleted"


@orderings
@pytest.mark.parametrize("failure_rate", [0, 0.3])
def test_invariants(receiver, wait, ordering, failure_rate):
    """Compare the requests with the test's own record of a seeded stream of events."""
    chance = random.Random(f"{ordering} {failure_rate}")
    endpoint = make_endpoint(waits=(20,), tenant_id=None, ordering=ordering, state__last_success_at=later())
    emitted, accepted, requests, second = {}, {}, defaultdict(list), 0

    def respond(request):
        event_id = headers_of(request)["webhook-id"]
        requests[emitted[event_id].key].append((event_id, is_accepted := chance.random() >= failure_rate))
        if is_accepted:
            accepted[event_id] = second
        return OK if is_accepted else reply(500)

    receiver.always(endpoint, respond)
    for second in range(0, 500, 10):
        for _ in range(chance.randrange(4) if second < 400 else 0):
            key = chance.choice([("a", "1"), ("a", "1"), ("a", "1"), ("b", "1"), ("a", "2")])
            action = chance.choice(["updated"] * 5 + ["paid", "deleted"])
            (ref,) = emit_for(key[0], type=f"order.{action}", subject=key[1])
            emitted[ref.id] = Emitted(key, action, len(emitted), second)
        wait(seconds=0)
        if failure_rate and second % 100 == 0:
            recover_all(endpoint)
        wait(seconds=10)
    failure_rate, had_failures = 0, bool(failure_rate)
    wait(hours=1)
    recover_all(endpoint)
    wait(hours=1)

    for sent in requests.values():
        received = []
        for event_id, is_accepted in sent:
            event = emitted[event_id]
            newer = [other for other in received if other.age >= event.age]
            assert not any(is_obsolete(event, other) for other in newer)
            assert had_failures or not newer
            received += [event] if is_accepted else []
    for event_id, event in emitted.items():
        newer = {
            key: other for key, other in emitted.items() if other.key == event.key and other.age >= event.age
        }
        assert any(is_obsolete(event, newer[key]) for key in newer.keys() & accepted.keys())
        assert outcomes(event_id) == ([("delivered", "")] if event_id in accepted else SUPERSEDED)
        if not had_failures:
            same_type = [key for key in newer if key in accepted and newer[key].action == event.action]
            assert accepted[same_type[0]] <= event.second + DEBOUNCE["max_seconds"] + 10
    assert len(accepted) < len(emitted) * 0.7
    check_invariants()
