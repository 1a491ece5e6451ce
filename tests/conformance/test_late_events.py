"""Support, the customer and the API see how late events were, and whether the concurrency limit is why."""

import re
from datetime import timedelta
from uuid import UUID

import pytest
from django.contrib.auth.models import Permission, User
from django.db import transaction
from django.db.models import F
from django.test import Client
from django.urls import reverse
from django.utils.html import strip_tags
from django.utils.timezone import localtime

from tests.conformance.driving import emit_event, now
from tests.conformance.monitoring import Monitor
from tests.conformance.page_urls import admin_url, portal_url
from tests.conformance.simulation import SERVER_ERROR
from tests.support.actions.builders import OPERATOR, make_delivery, make_event
from tests.support.pages.admin import list_url, page_url
from tests.support.pipeline.driving import claim, tick
from tests.week import host
from webhooks_app import endpoints
from webhooks_app.actions.deliveries.attempt import resend
from webhooks_app.models import Attempt, Delivery, EndpointState, Event, OutboxEntry
from webhooks_app.ops import waits
from webhooks_app.worker import inline

SUPPORT = ("view_endpoint", "view_event", "view_delivery", "view_attempt", "change_endpoint")
PROMPT = "It waited less than a second for its first attempt."
LATE = "It waited 81 seconds for its first attempt."
# An open transaction and a missing worker store the same times, so neither is blamed.
IN_OUTBOX = "The event was queued only after 81 seconds."
HEADING = "Some events waited before they were sent"
BATCH = {"max_events": 10, "max_seconds": 60}
DEBOUNCE = {"quiet_seconds": 600, "max_seconds": 3_600}


class Readers:
    """A member of the support staff, a customer and a client of the API."""

    def __init__(self):
        self.user = User.objects.create_user("support", is_staff=True)
        self.user.user_permissions.set(Permission.objects.filter(codename__in=SUPPORT))
        self.support = Client()
        self.support.force_login(self.user)
        self.customer = Client(headers={host.TENANT_HEADER: "acme"})
        self.health = Monitor().health

    def read_delivery(self, delivery=None):
        delivery = delivery or Delivery.objects.latest("pk")
        return [
            read(self.support, page_url("delivery", delivery.pk)),
            read(self.customer, reverse("webhooks_portal:delivery", args=[delivery.public_id])),
        ]

    def read_wait(self, delivery=None):
        """Return what both pages of a delivery say about its wait."""
        pattern = r"(It (?:has )?waited .*?) \(Ready to send"
        admin, portal = ("".join(re.findall(pattern, text)) for text in self.read_delivery(delivery))
        assert admin == portal
        return admin

    def read_endpoint(self, endpoint):
        return [read(self.support, admin_url(endpoint)), read(self.customer, portal_url(endpoint))]

    def read_summaries(self, endpoint):
        return [*self.read_endpoint(endpoint), read(self.customer, portal_url(endpoint) + "?period=1h")]

    def assert_quiet(self, endpoint):
        assert not any(HEADING in text for text in self.read_summaries(endpoint))
        summary = self.health(endpoint)["waits"]
        assert summary is None or summary["longest_seconds"] < 1


def read(client, url):
    response = client.get(url)
    assert response.status_code == 200
    return " ".join(strip_tags(response.text.replace("><", "> <")).split())


@pytest.fixture
def readers(db, product, clock):
    product(ACTOR_RESOLVER=host.SETTINGS["ACTOR_RESOLVER"], PULL_ENDPOINTS=True)
    return Readers()


def emit_without_worker(**values):
    event_id = emit_event(**values)
    OutboxEntry.objects.filter(event_id=event_id).update(recorded_at=now())
    return event_id


# --- Waits


def test_short_wait_is_shown_only_on_the_page_of_the_delivery(simulation, readers):
    endpoint = simulation.subscribe("standard")
    assert readers.health(endpoint)["waits"] is None
    simulation.emit()
    assert readers.read_wait() == PROMPT
    assert readers.health(endpoint)["waits"]["deliveries"] == 1
    readers.assert_quiet(endpoint)


def test_time_in_the_outbox_is_shown_for_a_day(simulation, readers):
    endpoint = simulation.subscribe("standard")
    emit_without_worker()
    simulation.wait(seconds=81.4)
    late = Delivery.objects.get()
    simulation.wait(hours=1)
    simulation.emit(2)
    endpoints.test(endpoint)
    assert readers.read_wait(late) == f"{LATE} {IN_OUTBOX}"
    for text in readers.read_summaries(endpoint):
        assert "The longest wait for a first attempt was 81 seconds" in text
        assert "The typical wait was less than a second." in text
        assert "Deliveries covered: 3 from the last 24 hours." in text
    summary = readers.health(endpoint)["waits"]
    assert (summary["deliveries"], summary["is_sample"], round(summary["longest_seconds"])) == (3, False, 81)
    simulation.wait(hours=23, minutes=1)
    assert readers.health(endpoint)["waits"]["deliveries"] == 2
    assert HEADING not in read(readers.support, admin_url(endpoint))


def test_pause_is_named_as_the_cause(simulation, readers):
    endpoint = simulation.subscribe("standard")
    endpoints.pause(endpoint)
    (held,) = simulation.emit()
    simulation.wait(seconds=81.4)
    assert readers.read_wait() == "It has waited 81 seconds for its first attempt so far."
    simulation.act(lambda: endpoints.resume(endpoint))
    simulation.emit()
    assert readers.read_wait(held) == f"{LATE} A pause or a suspension held it for 81 seconds."
    assert readers.read_wait() == PROMPT


@pytest.mark.parametrize(
    "options", [{"ordering": "subject"}, {"rate_limit": {"per_second": 0.02}}], ids=["ordering", "rate limit"]
)
def test_wait_for_the_endpoints_own_settings_is_not_called_late(simulation, readers, options):
    endpoint = endpoints.update(simulation.subscribe("standard"), **options)
    if "ordering" in options:
        simulation.consumer.answer(SERVER_ERROR)
    simulation.emit(2, subject="order/1")
    simulation.wait(seconds=81.4)
    assert readers.read_wait() == LATE
    for text in readers.read_endpoint(endpoint):
        assert HEADING in text
        assert "Pauses, rate limits and event ordering count as waiting." in text


def test_cause_that_is_not_stored_is_not_named(simulation, readers):
    simulation.subscribe("standard")
    simulation.limit(seconds=81)
    simulation.emit()
    simulation.wait(seconds=81.4)
    assert readers.read_wait() == LATE


@pytest.mark.parametrize("has_worker", [True, False])
@pytest.mark.parametrize("late_seconds", [0, 81])
@pytest.mark.parametrize("kind", ["delay", "debounce", "batch"])
def test_deliberate_wait_does_not_count(simulation, readers, kind, late_seconds, has_worker):
    endpoint = simulation.subscribe("standard")
    options = {"debounce": {"debounce": DEBOUNCE}, "batch": {"batch": BATCH}}
    if kind in options:
        endpoints.update(endpoint, **options[kind])
    seconds = 60 if kind == "batch" else 600
    deliver_at = now() + timedelta(seconds=seconds) if kind == "delay" else None
    emit_without_worker(subject="order/1", deliver_at=deliver_at)
    if has_worker:
        tick()
        assert readers.read_wait() == ""
    simulation.wait(seconds=seconds + late_seconds + 0.4)
    assert simulation.requests == 1
    if late_seconds:
        assert readers.read_wait() == (LATE if has_worker else f"{LATE} {IN_OUTBOX}")
    else:
        assert readers.read_wait() == PROMPT
        readers.assert_quiet(endpoint)


def test_batches_are_not_late_after_batching_is_turned_off(simulation, readers):
    endpoint = endpoints.update(simulation.subscribe("standard"), batch=BATCH)
    simulation.emit(2)
    simulation.wait(seconds=60.4)
    endpoints.update(endpoint, batch=None)
    assert readers.read_wait() == ""
    readers.assert_quiet(endpoint)


def test_backdated_event_is_not_late(simulation, readers):
    simulation.subscribe("standard")
    emit_without_worker(occurred_at=now() - timedelta(minutes=5))
    tick()
    assert readers.read_wait() == PROMPT


@pytest.mark.parametrize("debounce", [None, DEBOUNCE])
@pytest.mark.parametrize("repeat", ["retry", "resend", "same", "new"])
def test_later_attempts_and_replays_are_not_late(simulation, readers, repeat, debounce):
    endpoint = endpoints.update(simulation.subscribe("standard"), debounce=debounce)
    if repeat == "retry":
        simulation.consumer.answer(SERVER_ERROR)
    (delivery,) = simulation.emit(subject="order/1")
    simulation.wait(seconds=600.4)
    simulation.wait(hours=1)
    if repeat == "resend":
        resend(OPERATOR, delivery)
    elif repeat != "retry":
        event_ids = [delivery.event.public_id]
        simulation.act(lambda: endpoints.replay(endpoint, event_ids=event_ids, webhook_id=repeat))
        tick()
    assert simulation.requests == 2
    assert {readers.read_wait(row) for row in Delivery.objects.all()} == {PROMPT}
    assert readers.health(endpoint)["waits"]["deliveries"] == 1
    readers.assert_quiet(endpoint)


@pytest.mark.parametrize("was_queued", [True, False])
def test_recovered_event_is_not_late(simulation, readers, was_queued):
    endpoint = simulation.subscribe("standard")
    since = now() - timedelta(seconds=1)
    if was_queued:
        emit_without_worker()
        inline.fan_out()
    endpoints.update(endpoint, enabled=False)
    if not was_queued:
        simulation.emit()
    simulation.wait(seconds=1)
    simulation.wait(hours=1)
    endpoints.update(endpoint, enabled=True)
    simulation.act(lambda: endpoints.recover(endpoint, since=since))
    inline.run_jobs()
    tick()
    assert simulation.requests == 1
    assert readers.read_wait() == ("" if was_queued else PROMPT)
    readers.assert_quiet(endpoint)


def test_wait_is_unknown_without_the_first_attempt(simulation, readers):
    endpoint = simulation.subscribe("standard")
    simulation.consumer.answer(SERVER_ERROR)
    simulation.emit()
    simulation.wait(hours=1)
    Attempt.objects.filter(number=1).delete()
    assert readers.read_wait() == ""
    readers.assert_quiet(endpoint)


def test_time_of_an_attempt_needs_the_permission_to_view_attempts(simulation, readers):
    simulation.subscribe("standard")
    simulation.emit()
    readers.user.user_permissions.remove(Permission.objects.get(codename="view_attempt"))
    assert [PROMPT in text for text in readers.read_delivery()] == [False, True]


def test_other_endpoints_are_not_covered(simulation, readers, monkeypatch):
    monkeypatch.setattr(waits, "MAX_SAMPLE_SIZE", 1)
    before, endpoint, after = (
        simulation.subscribe("standard", tenant_id=name) for name in ("a", "acme", "b")
    )
    for other in (before, after):
        store_attempt(other, age=3_600, wait=81)
    for age in (1, 2, 3):
        store_attempt(endpoint, age=age, wait=0)
    readers.assert_quiet(endpoint)


def store_attempt(endpoint, *, age, wait):
    """Store a delivery whose first attempt was made `age` seconds ago."""
    sent_at = now() - timedelta(seconds=age)
    recorded_at = sent_at - timedelta(seconds=wait)
    event = make_event(tenant_id=endpoint.tenant_id, recorded_at=recorded_at, fanned_out_at=recorded_at)
    delivery = make_delivery(endpoint, event, state="delivered")
    Attempt.objects.create(
        id=UUID(int=int(sent_at.timestamp() * 1000) << 80 | delivery.pk),
        delivery=delivery,
        endpoint=endpoint,
        number=1,
        duration_ms=0,
        created_at=sent_at,
    )


@pytest.mark.parametrize("trouble", ["outage", "burst"])
def test_busy_endpoint_shows_the_wait_of_an_hour_ago(simulation, readers, monkeypatch, trouble):
    monkeypatch.setattr(waits, "MAX_SAMPLE_SIZE", 10)
    endpoint = simulation.subscribe("standard")
    for age in (*range(1, 20), 3_720):
        store_attempt(endpoint, age=age, wait=0)
    for wait in range(1, 82, 8):
        store_attempt(endpoint, age=3_630 + wait / 100 if trouble == "outage" else 3_700 - wait, wait=wait)
    summary = readers.health(endpoint)["waits"]
    assert (summary["is_sample"], summary["longest_seconds"]) == (True, 81)
    for text in readers.read_summaries(endpoint):
        assert f"Deliveries covered: a sample of {summary['deliveries']} from the last 24 hours." in text


# --- Pull endpoints and batches


def assert_explained(readers, message):
    lists = [
        read(readers.support, list_url("delivery")),
        read(readers.customer, reverse("webhooks_portal:deliveries")),
    ]
    for text in (*readers.read_delivery(), *lists):
        found = re.findall(r"The consumer has not \w+|Events are collected for a batch", text)
        assert set(found) == ({message} if message else set())


def test_pull_endpoint_says_what_it_waits_for_and_is_never_late(simulation, readers):
    endpoint = simulation.endpoint = endpoints.create_pull(["*"], tenant="acme").endpoint
    simulation.emit()
    assert_explained(readers, "The consumer has not polled")
    simulation.wait(seconds=81)
    assert readers.read_wait() == ""
    (message,) = endpoints.pull(endpoint)
    assert_explained(readers, "The consumer has not acknowledged")
    endpoints.ack(endpoint, [message.id])
    assert_explained(readers, "")
    assert readers.read_wait() == ""
    readers.assert_quiet(endpoint)
    simulation.emit(deliver_at=now() + timedelta(hours=1))
    assert_explained(readers, "")


def test_open_batch_says_what_it_waits_for_until_it_is_sent(simulation, readers):
    endpoints.update(simulation.subscribe("standard"), batch=BATCH)
    simulation.consumer.answer(SERVER_ERROR)
    simulation.emit()
    assert_explained(readers, "Events are collected for a batch")
    simulation.wait(seconds=60.4)
    assert_explained(readers, "")


# --- Times in lists and banners


def read_lists(readers):
    """Return the lists that show a delivery of order 1001, or its event."""
    return [
        read(readers.support, list_url("delivery")),
        read(readers.support, list_url("delivery") + "?q=1001"),
        read(readers.support, list_url("event") + "?q=1001"),
        read(readers.customer, reverse("webhooks_portal:deliveries") + "?q=1001"),
    ]


@pytest.mark.parametrize(("seconds", "is_late"), [(0, False), (9, False), (10, True), (540, True)])
def test_late_row_says_when_it_arrived(simulation, readers, seconds, is_late):
    simulation.subscribe("standard")
    simulation.subscribe("standard")
    simulation.emit(subject="order 1001")
    delivery = Delivery.objects.latest("pk")
    arrived_at = delivery.created_at + timedelta(seconds=seconds)
    Delivery.objects.update(first_delivered_at=arrived_at, finished_at=arrived_at)
    other_deliveries = readers.read_delivery()[0].partition("Other deliveries")[2]
    for text in (*read_lists(readers), other_deliveries):
        times = re.findall(r"Arrived .*?(\d\d:\d\d:\d\d)", text)
        assert set(times) == ({f"{localtime(arrived_at):%H:%M:%S}"} if is_late else set())


def test_resend_does_not_make_a_row_late(simulation, readers):
    simulation.subscribe("standard")
    simulation.emit(subject="order 1001")
    Delivery.objects.update(finished_at=now() + timedelta(hours=1))
    assert not any("Arrived" in text for text in read_lists(readers))


@pytest.mark.parametrize(("minutes", "label"), [(-15, "waiting since"), (15, "next attempt")])
@pytest.mark.parametrize("attempts", [0, 1])
def test_next_attempt_is_never_in_the_past(simulation, readers, minutes, label, attempts):
    endpoint = simulation.subscribe("standard")
    emit_event(subject="order 1001")
    inline.fan_out()
    due_at = now() + timedelta(minutes=minutes)
    Delivery.objects.update(due_at=due_at, attempts=attempts, priority=attempts, step=attempts)
    texts = readers.read_delivery()
    if attempts:
        Delivery.objects.update(last_error="status_5xx")
        all_deliveries, _, _, portal_search = read_lists(readers)
        texts += [all_deliveries, portal_search, readers.read_endpoint(endpoint)[0]]
    for text in texts:
        found = re.findall(r"(waiting since|next attempt) .*?(\d\d:\d\d)", text.lower())
        assert found == [(label, f"{localtime(due_at):%H:%M}")]
        assert "waiting: waiting" not in text.lower()


@pytest.mark.parametrize(
    ("milliseconds", "text"),
    [(999, "999 ms"), (1_000, "1 s"), (1_540, "1.5 s"), (4_043, "4 s"), (30_004, "30 s")],
)
def test_long_response_time_is_shown_in_seconds(simulation, readers, milliseconds, text):
    simulation.subscribe("standard")
    simulation.emit(subject="order 1001")
    Attempt.objects.update(duration_ms=milliseconds)
    all_deliveries, _, _, portal_search = read_lists(readers)
    assert f" in {text} " in all_deliveries
    assert f" in {text} " in portal_search
    assert all(f"after {text} " in page for page in readers.read_delivery())
    assert f" {text} " in read(readers.support, page_url("attempt", Attempt.objects.get().pk))


# --- The concurrency limit


def start_backlog(simulation, events=12, subjects=12, state=None, **options):
    """Let a worker claim what it can of events that have been due for 30 seconds."""
    endpoint = simulation.subscribe("standard")
    if options:
        endpoint = endpoints.update(endpoint, **options)
    values = {"window": 4, "latency_ms": 2_000, "idle_latency_ms": 1_900, "progress_at": now()}
    EndpointState.objects.update(**values | (state or {}))
    with transaction.atomic():
        for number in range(events):
            emit_event(subject=f"order/{number % subjects}")
    inline.fan_out()
    age = timedelta(seconds=30)
    Event.objects.update(recorded_at=F("recorded_at") - age)
    Delivery.objects.update(due_at=F("due_at") - age, created_at=F("created_at") - age)
    for _ in range(12):
        claim(endpoint)
    return endpoint


@pytest.mark.parametrize(
    ("options", "limit", "reason", "advice"),
    [
        ({"max_in_flight": 2}, 2, "max_in_flight", "The limit is at the endpoint"),
        ({"state": {"idle_latency_ms": 500}}, 4, "receiver_queue", "it needs more workers"),
        ({}, 4, "response_time", "Faster responses would help"),
        ({"ordering": "subject"}, 4, "response_time", "Faster responses would help"),
        (
            {"events": 20, "batch": {"max_events": 2, "max_seconds": 5}, "state": {"window": 50}},
            8,
            "response_time",
            "Faster responses would help",
        ),
    ],
)
def test_concurrency_limit_is_explained(simulation, readers, options, limit, reason, advice):
    endpoint = start_backlog(simulation, **options)
    health = readers.health(endpoint)
    hold = health["concurrency_hold"]
    assert (hold["limit"], hold["latency_ms"], hold["reason"]) == (limit, 2_000, reason)
    assert advice in hold["fix"]
    assert health["window"] == limit
    assert (health["limited_by"], health["cause"], health["undelivered"]["reason"]) == (None, None, "queued")
    for text in (*readers.read_endpoint(endpoint), *readers.read_delivery()):
        assert f"concurrent requests are limited to {limit}, and a response takes about 2 s." in text
        assert advice in text


@pytest.mark.parametrize(
    ("options", "is_named"),
    [
        pytest.param({}, True, id="slow receiver"),
        pytest.param({"state": {"idle_latency_ms": 500}}, True, id="apparent queue"),
        pytest.param({"min_in_flight": 4}, True, id="at the minimum"),
        pytest.param({"min_in_flight": 30}, False, id="after an overload"),
        pytest.param({"max_in_flight": 4}, False, id="at the maximum"),
        pytest.param(
            {"events": 20, "batch": {"max_events": 2, "max_seconds": 5}, "state": {"window": 8}},
            False,
            id="at the maximum for batches",
        ),
    ],
)
def test_min_in_flight_is_named_if_it_would_help(simulation, readers, options, is_named):
    endpoint = start_backlog(simulation, **options)
    fix = readers.health(endpoint)["concurrency_hold"]["fix"]
    for text in (fix, *readers.read_endpoint(endpoint), *readers.read_delivery()):
        assert ("min_in_flight" in text or "Minimum concurrent requests" in text) == is_named


@pytest.mark.parametrize(
    ("options", "field", "label"),
    [
        ({"max_in_flight": 2}, "max_in_flight", "Maximum concurrent requests"),
        ({}, "min_in_flight", "Minimum concurrent requests"),
    ],
)
def test_staff_get_a_link_to_the_limit_and_customers_are_referred_to_support(
    simulation, readers, options, field, label
):
    endpoint = start_backlog(simulation, **options)
    settings_url = f"{admin_url(endpoint)}?tab=settings"
    for url in (admin_url(endpoint), page_url("delivery", Delivery.objects.latest("pk").pk)):
        html = readers.support.get(url).text
        assert f'<a href="{settings_url}&amp;field={field}#{field}">{label}</a>' in html
        assert "support can raise" not in html.lower()
    assert f'<label for="{field}">{label}</label>' in readers.support.get(settings_url).text
    fix = readers.health(endpoint)["concurrency_hold"]["fix"]
    for text in (fix, readers.read_endpoint(endpoint)[1], readers.read_delivery()[1]):
        assert "support can raise" in text.lower()
        assert label not in text


def assert_limit_is_not_blamed(readers, endpoint):
    assert readers.health(endpoint)["concurrency_hold"] is None
    pages = (*readers.read_endpoint(endpoint), *readers.read_delivery())
    assert not any("concurrent requests" in text for text in pages)


@pytest.mark.parametrize(
    "options",
    [
        pytest.param({"events": 4}, id="all in flight"),
        pytest.param({"ordering": "fifo", "max_in_flight": 1}, id="fifo"),
        pytest.param({"ordering": "subject", "subjects": 4}, id="ordering"),
        pytest.param({"ordering": "subject", "subjects": 1, "max_in_flight": 1}, id="one group"),
        pytest.param({"rate_limit": {"per_second": 0.01, "burst": 4}}, id="rate limit"),
        pytest.param({"state": {"latency_ms": 2}}, id="fast receiver"),
        pytest.param({"state": {"latency_ms": None}}, id="no response yet"),
        pytest.param({"state": {"consecutive_failures": 3}}, id="failing"),
    ],
)
def test_concurrency_limit_is_not_blamed_for_other_waits(simulation, readers, options):
    assert_limit_is_not_blamed(readers, start_backlog(simulation, **options))


@pytest.mark.parametrize("change", ["pause", "retry_after", "dead worker", "no worker", "new events"])
def test_concurrency_limit_is_no_longer_blamed(simulation, readers, change):
    endpoint = start_backlog(simulation)
    changes = {
        "pause": lambda: endpoints.pause(endpoint),
        "retry_after": lambda: simulation.limit(seconds=60),
        "dead worker": lambda: EndpointState.objects.update(progress_at=now() - timedelta(seconds=10)),
        "no worker": lambda: EndpointState.objects.update(claims={}),
        "new events": lambda: Delivery.objects.update(due_at=now()),
    }
    changes[change]()
    assert_limit_is_not_blamed(readers, endpoint)
