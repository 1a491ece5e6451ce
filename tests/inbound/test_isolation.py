"""No provider, tenant or lock holds up the events of another."""

import json
import threading
import time
from collections import Counter
from datetime import timedelta

import pytest
from django.db import connection

from tests.support.pipeline.fixtures import Clock
from tests.support.plans import explained
from tests.support.timeouts import TIMEOUT_SECONDS
from tests.support.waiting import wait_for
from webhooks_app.db import transactions
from webhooks_app.db.transactions import db_now
from webhooks_app.exceptions import ConfigurationError
from webhooks_app.inbound import processing, webhook_handler
from webhooks_app.inbound.triage import triage_events
from webhooks_app.models import InboundEvent
from webhooks_app.ops.doctor.inbound_handlers import check_handlers
from webhooks_app.worker.inbound import InboundThreads

pytestmark = pytest.mark.django_db(transaction=True)
PATIENCE_SECONDS = TIMEOUT_SECONDS / 4


def store(provider, count=1, tenant="", event_type="paid", **data):
    start = InboundEvent.objects.count()
    values = {
        "provider": provider,
        "tenant_id": tenant,
        "type": event_type,
        "body": json.dumps(data).encode(),
    }
    InboundEvent.objects.bulk_create(
        InboundEvent(event_id=start + number, **values) for number in range(count)
    )


def is_finished():
    return not InboundEvent.objects.filter(state="pending").exists()


@pytest.fixture
def proceed():
    return threading.Event()


@pytest.fixture
def start_worker(proceed):
    """The workers poll only every five seconds."""
    workers = []

    def start():
        workers.append(InboundThreads())
        workers[-1].wake()
        return workers[-1]

    yield start
    for worker in workers:
        worker.stop()
    proceed.set()
    assert all(worker.join(TIMEOUT_SECONDS) for worker in workers)


@pytest.mark.parametrize("backlog", [4, 300])
@pytest.mark.parametrize(("provider", "tenant"), [("shopify", ""), ("github", "birch")])
def test_hung_handlers_do_not_delay_another_account(start_worker, proceed, backlog, provider, tenant):
    hung = []
    seen = []

    @webhook_handler("github", "paid")
    @webhook_handler("shopify", "paid")
    def handle(webhook):
        if webhook.tenant == "acme":
            hung.append(webhook.id)
            proceed.wait(TIMEOUT_SECONDS)
        else:
            seen.append(webhook.id)

    store("github", backlog, "acme")
    worker = start_worker()
    wait_for(lambda: len(hung) == 4)
    store(provider, 70, tenant, "unhandled")
    store(provider, 3, tenant)
    worker.wake()
    wait_for(lambda: len(seen) == 3, PATIENCE_SECONDS)
    assert len(hung) == 4


def test_threads_are_bounded_and_leave_room_for_another_provider(start_worker, proceed):
    hung = []
    seen = []
    webhook_handler("github")(lambda webhook: (hung.append(webhook.tenant), proceed.wait(TIMEOUT_SECONDS)))
    webhook_handler("stripe")(seen.append)
    store("github", 60, "first")
    worker = start_worker()
    wait_for(lambda: len(hung) == 4)
    for number in range(60):
        store("github", 1, f"tenant-{number}")
    store("stripe", 5)
    worker.wake()
    wait_for(lambda: len(seen) == 5 and len(hung) >= 7, PATIENCE_SECONDS)
    assert sorted(Counter(hung).values()) == [1, 1, 1, 4]


@pytest.mark.parametrize("flooding_count", [1, 6, pytest.param(70, marks=pytest.mark.slow)])
def test_late_tenants_wait_for_one_turn_of_the_flooding_ones(start_worker, flooding_count):
    order = []
    webhook_handler("github")(lambda webhook: (order.append(webhook.tenant), time.sleep(0.02)))
    for number in range(flooding_count):
        store("github", 600 // flooding_count, f"m{number}")
    late = {"", "a", "M", "z"}
    for tenant in late:
        store("github", 1, tenant)
    start_worker()
    wait_for(lambda: late <= {tenant or "" for tenant in order})
    last_position = max(order.index(tenant or None) for tenant in late)
    assert last_position < 2 * flooding_count + 12


@pytest.mark.pg
@pytest.mark.slow
@pytest.mark.django_db
@pytest.mark.parametrize("analyzed", ["never", "before the flood", "after the flood"])
def test_finding_turns_does_not_read_the_backlog(analyzed):
    def analyze():
        with connection.cursor() as cursor:
            cursor.execute("ANALYZE webhooks_app_inboundevent")

    webhook_handler("github", "paid")(repr)
    webhook_handler("stripe", "paid")(repr)
    store("github", 3_000)
    InboundEvent.objects.update(state="processed", next_at=None)
    if analyzed == "before the flood":
        analyze()
    store("github", 5_000, "acme")
    store("github", 1, "birch")
    store("stripe", 1, event_type="unhandled")
    store("stripe")
    if analyzed == "after the flood":
        analyze()
    InboundEvent.objects.filter(state="pending").update(next_at=db_now("default"))
    with explained(analyze=True) as plans:
        candidates = triage_events(last_tenants={"github": "acme"}).candidates
    assert [(event.provider, event.tenant_id) for event in candidates[:2]] == [
        ("github", "birch"),
        ("github", "acme"),
    ]
    assert "stripe" in {event.provider for event in candidates}
    assert plans.most_read("webhooks_app_inboundevent") <= 250


def get_key(webhook):
    return webhook.data["key"]


def test_events_with_one_key_never_overlap_and_use_one_attempt(start_worker):
    running = Counter()
    overlaps = []

    def work(webhook):
        running[get_key(webhook)] += 1
        time.sleep(0.005)
        overlaps.append(running[get_key(webhook)])
        running[get_key(webhook)] -= 1

    webhook_handler("stripe", lock=get_key)(work)
    webhook_handler("github", lock=get_key)(work)
    store("stripe", 15, key="a")
    store("github", 15, key="a")
    store("stripe", 10, key=7)
    start_worker()
    start_worker()
    wait_for(is_finished, 25)  # An event that is not woken would wait for 30 seconds.
    assert overlaps == [1] * 40
    assert set(InboundEvent.objects.values_list("state", "attempts", "lock_key")) == {("processed", 1, None)}


@pytest.mark.pg
@pytest.mark.parametrize("holder_fails", [False, True])
def test_waiting_events_leave_the_threads_to_other_keys(start_worker, proceed, holder_fails):
    started = []
    earlier_calls = []
    webhook_handler("stripe")(lambda webhook: earlier_calls.append(webhook.id))

    @webhook_handler("stripe", lock=get_key)
    def handle(webhook):
        started.append(get_key(webhook))
        if len(started) == 1:
            proceed.wait(TIMEOUT_SECONDS)
            assert not holder_fails

    store("stripe", key="held")
    worker = start_worker()
    wait_for(lambda: started)
    store("stripe", 10, key="held")
    store("stripe", key="other")
    store("stripe", key=None)
    worker.wake()
    wait_for(lambda: len(started) == 3, PATIENCE_SECONDS)
    assert set(started) == {"held", "other", None}
    proceed.set()
    wait_for(lambda: len(started) == 13, 25)
    assert len(earlier_calls) == len(set(earlier_calls)) == 13


@pytest.mark.pg
def test_lock_that_is_never_released_is_reported(start_worker, proceed, monkeypatch, configure):
    configure(INBOUND_SECRETS={"stripe": "whsec_k"})
    clock = Clock()
    monkeypatch.setattr(transactions, "translate", clock)
    started = []
    webhook_handler("stripe", lock=get_key)(
        lambda webhook: (started.append(1), proceed.wait(TIMEOUT_SECONDS))
    )
    store("stripe", key="held")
    InboundEvent.objects.update(next_at=db_now("default"))
    worker = start_worker()
    wait_for(lambda: started)
    worker.stop()
    store("stripe", key="held")
    waiting = InboundEvent.objects.filter(claim=None)
    # An old event that is retried waits once without a report.
    waiting.update(received_at=db_now("default") - timedelta(days=1), next_at=db_now("default"))
    for is_reported in (False, True):
        processing.process_due()
        assert (
            any("1 from stripe with lock_unavailable" in each.message for each in check_handlers())
            is is_reported
        )
        waiting.update(next_at=db_now("default"))
    assert waiting.get().attempts == 0
    proceed.set()
    assert worker.join(TIMEOUT_SECONDS)
    processing.process_due()
    assert set(InboundEvent.objects.values_list("state", "error")) == {("processed", "")}


@pytest.mark.parametrize(("data", "error"), [({}, "KeyError"), ({"key": {"id": 7}}, "TypeError")])
def test_mistake_in_the_function_is_a_failed_attempt(data, error):
    webhook_handler("stripe", lock=get_key)(lambda webhook: pytest.fail("It ran without the lock."))
    store("stripe", **data)
    processing.process_due()
    assert InboundEvent.objects.get().error.startswith(f"{error} in")


def test_lock_must_be_a_function():
    with pytest.raises(ConfigurationError, match="lock must be"):
        webhook_handler("stripe", lock="data.id")
