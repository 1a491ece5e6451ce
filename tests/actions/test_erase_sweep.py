"""After an erasure, no column of any table contains the payload, despite concurrent activity."""

import threading
import time
from collections.abc import Callable
from contextlib import suppress
from datetime import timedelta
from typing import Any

import pytest
from django.db import transaction
from django.urls import include, path
from django.utils import timezone

from tests.support.actions.builders import OPERATOR, make_endpoint
from tests.support.actions.erasing import find_in_databases, gone_on
from tests.support.api import rows
from tests.support.api.client import Api
from tests.support.api.every import ALL, HOSTS, offer_backfill
from tests.support.pipeline.driving import claim, committed_in_both, in_threads, record_with_retries, send
from tests.support.pipeline.receiver import Receiver, reply
from tests.support.timeouts import TIMEOUT_SECONDS
from webhooks_app.actions.access.actor import EVENTS_ERASE, PERMISSIONS
from webhooks_app.actions.access.api_keys import create_api_key
from webhooks_app.actions.deliveries.attempt import resend
from webhooks_app.actions.deliveries.replay import replay
from webhooks_app.actions.jobs.job import ACTIVE_STATES
from webhooks_app.actions.jobs.recover import recover
from webhooks_app.actions.retention import erase_outbox, erase_steps
from webhooks_app.actions.retention.erase import erase
from webhooks_app.destinations import https
from webhooks_app.endpoints import create_pull
from webhooks_app.events import emit
from webhooks_app.exceptions import ActionError
from webhooks_app.models import Delivery, Endpoint, Event, IdempotencyRecord, Job, OutboxEntry
from webhooks_app.net.request import Request
from webhooks_app.worker import inline
from webhooks_app.worker.jobs import run_jobs

pytestmark = [committed_in_both, pytest.mark.pg]

ALIASES = ("default", "second")
PAYLOAD, OTHERS = "very-personal-7f3a", "somebody-elses-7f3a"
DAY = timedelta(days=1)


class Echoing(Receiver):
    """Echoes each request after a short delay, and fails every second one."""

    def post(self, request: Request) -> Any:
        self.requests.append(request)
        time.sleep(0.002)
        status = 500 if len(self.requests) % 2 else 200
        return reply(status, body=request.body, x_echo=request.body.decode())

    def payloads(self) -> int:
        return sum(PAYLOAD.encode() in request.body for request in self.requests)


@pytest.fixture
def receiver(monkeypatch: pytest.MonkeyPatch) -> Echoing:
    echoing = Echoing()
    monkeypatch.setattr(https, "transport", lambda: echoing)
    return echoing


@pytest.fixture
def endpoints(network: Callable[..., None], monkeypatch: pytest.MonkeyPatch) -> list[Endpoint]:
    """Ordered and unordered endpoints, with small batches so that other work interleaves."""
    network(OUTBOX_DATABASES=list(ALIASES))
    for module, name, value in ((erase_steps, "EVENT_BATCH_SIZE", 4), (erase_outbox, "BATCH_SIZE", 3)):
        monkeypatch.setattr(module, name, value)
    monkeypatch.setattr(erase_steps, "POLL_INTERVAL_SECONDS", 0.02)
    return [make_endpoint(), make_endpoint(ordering="fifo"), make_endpoint(policy="exponential")]


def emitted(count: int, *, identity: str = "ann", text: str = PAYLOAD, using: str = "default") -> None:
    for number in range(count):
        with transaction.atomic(using=using):
            emit("order.paid", {"n": number, "text": text}, tenant="acme", identity=identity, using=using)


def deliver(endpoints: list[Endpoint]) -> None:
    Delivery.objects.filter(state="pending", due_at__isnull=False).update(due_at=timezone.now())
    record_with_retries(send(claim(*endpoints)))


def everywhere(endpoints: list[Endpoint]) -> None:
    """Create payloads in responses, dead deliveries, copies, and pending and quarantined entries."""
    emitted(8), emitted(4, using="second"), emitted(3, identity="bob", text=OTHERS)
    inline.fan_out()
    deliver(endpoints)
    replay(OPERATOR, endpoints[0], since=timezone.now() - DAY, webhook_id="new")
    deliver(endpoints)
    Delivery.objects.filter(endpoint=endpoints[2], state="pending").update(
        state="exhausted", due_at=None, finished_at=timezone.now()
    )
    emitted(4), emitted(4, using="second")
    quarantined = OutboxEntry.objects.filter(dispatched_at=None).first()
    OutboxEntry.objects.filter(pk=quarantined.pk).update(set_aside_at=timezone.now(), failures=3)


def resend_any(location: int) -> None:
    keys = list(Delivery.objects.order_by("pk").values_list("pk", flat=True))
    resend(OPERATOR, Delivery.objects.get(pk=keys[location % len(keys)]))


def while_open(job: Job, work: Callable[[int], object], ready: threading.Barrier) -> Callable[[], int]:
    """Return a function that repeats the action, ignoring rejections, until the job finishes."""

    def run() -> int:
        rounds = 0
        while Job.objects.get(pk=job.pk).state in ACTIVE_STATES:
            if not rounds:
                ready.wait()
            with suppress(ActionError):
                work(rounds)
            rounds += 1
        return rounds

    return run


def recover_all(endpoint: Endpoint) -> None:
    recover(OPERATOR, endpoint, since=timezone.now() - DAY)
    run_jobs()


@pytest.mark.slow
def test_nothing_is_left_anywhere(receiver: Echoing, endpoints: list[Endpoint]):
    everywhere(endpoints)
    assert {location.rpartition("_app_")[2] for location in find_in_databases(PAYLOAD)} == {
        "outboxentry.body",
        "attempt.reply_body",
        "attempt.reply_headers",
    }
    job = erase(OPERATOR, tenant_id="acme", identity_id="ann")
    left: list[set[str]] = []

    def work() -> None:
        ready.wait()
        gone_on(job)
        left.append(find_in_databases(PAYLOAD))

    first, second, third = endpoints
    unrelated = (
        lambda _: deliver(endpoints),
        lambda _: inline.fan_out(),
        lambda _: replay(OPERATOR, first, since=timezone.now() - DAY, webhook_id="new"),
        lambda _: replay(OPERATOR, second, since=timezone.now() - DAY, webhook_id="same"),
        resend_any,
        lambda _: recover_all(third),
    )
    # The job must not finish before a slow thread has started.
    ready = threading.Barrier(1 + len(unrelated), timeout=TIMEOUT_SECONDS)
    rounds = in_threads(work, *(while_open(job, each, ready) for each in unrelated))
    assert all(rounds[1:])
    job.refresh_from_db()
    assert (job.state, left) == ("succeeded", [set()])
    check_afterwards(receiver, endpoints)


def check_afterwards(receiver: Echoing, endpoints: list[Endpoint]) -> None:
    """Actions after the job find no payload either, and unrelated events are still delivered."""
    sent = receiver.payloads()
    inline.fan_out()
    for each in endpoints:
        replay(OPERATOR, each, since=timezone.now() - DAY)
    while Delivery.objects.filter(state="pending", event__identity_id="ann").exists():
        deliver(endpoints)
    assert receiver.payloads() == sent
    assert find_in_databases(PAYLOAD) == set()
    assert "default.webhooks_app_outboxentry.body" in find_in_databases(OTHERS)
    assert Event.objects.filter(identity_id="bob", outbox_id__isnull=False).count() == 3


@pytest.mark.slow
def test_no_api_operation_keeps_a_copy(receiver, network, settings, monkeypatch):
    offer_backfill(monkeypatch)
    settings.MIDDLEWARE = []  # These tests run without Django's own apps.
    settings.ROOT_URLCONF = (
        path("portal/", include("webhooks_app.portal.urls")),
        path("webhooks/", include("webhooks_app.urls")),
    )
    endpoint = make_endpoint()
    network(PULL_ENDPOINTS=True, TOPIC_SOURCES=["redis"], STATIC_HOSTS=HOSTS, ALLOW_NETWORKS=["127.0.0.0/8"])
    network(PULL_ACK_SECONDS=5)  # The erasure waits for the events that were pulled.
    pull = create_pull(["*"], tenant="acme").endpoint
    api = Api(create_api_key(OPERATOR, scope="platform", permissions=[*PERMISSIONS, EVENTS_ERASE]).key)
    event = {"type": "order.paid", "data": {"text": PAYLOAD}, "tenant_id": "acme", "identity_id": "ann"}
    emitted(2)
    inline.fan_out()
    deliver([endpoint])
    delayed = api.post("/events", {**event, "deliver_at": (timezone.now() + DAY).isoformat()})
    ids = {
        "webhooks": endpoint.public_id,
        "events": delayed.json()["id"],
        "deliveries": Delivery.objects.get(endpoint=endpoint, state="pending").public_id,
        "jobs": rows.job(endpoint).public_id,
        **dict.fromkeys(("pullEvents", "acknowledgeEvents", "rotatePullToken"), pull.public_id),
        **dict.fromkeys(("reportFailedEvents", "extendEventDeadlines"), pull.public_id),
    }
    unknown_lease = f"{ids['deliveries']}.{'0' * 32}"
    # The other operations use the examples in the OpenAPI document.
    bodies = {
        "acknowledgeEvents": {"ids": [Delivery.objects.filter(endpoint=pull)[0].public_id]},
        "reportFailedEvents": {"lease_ids": [unknown_lease]},
        "extendEventDeadlines": {"lease_ids": [unknown_lease]},
        "createEvent": event,
        "createEvents": {"events": [event]},
        "createPortalLink": {"tenant_id": "acme"},
        "createWebhook": {"url": "https://x.hooks.test/in", "events": ["*"], "platform": True},
        "updateOrCreateWebhook": {
            "url": "https://x.hooks.test/in",
            "events": [],
            "external_id": "crm",
            "platform": True,
        },
        "previewWebhookFilter": {"filter": {"data.text": "x"}},
        "recoverWebhook": {"since": "1h"},
        "replayWebhook": {"since": "1h"},
    }
    revealing = set()
    for call in ALL:
        if call.method == "POST" and call.media_type == "application/json":
            route = call.path.format(id=ids.get(call.operation, ids.get(call.noun)))
            response = api.post(
                route, bodies.get(call.operation, call.body), HTTP_IDEMPOTENCY_KEY=call.operation
            )
            assert response.status_code < 300, (call.operation, response.text)
            if PAYLOAD in response.text:
                revealing.add(call.operation)
    assert revealing >= {"previewWebhookFilter", "pullEvents", "resendDelivery"}
    assert "default.webhooks_app_idempotencyrecord.body" not in find_in_databases(PAYLOAD)
    record_count = IdempotencyRecord.objects.count()

    gone_on(erase(OPERATOR, tenant_id="acme", identity_id="ann"))

    assert find_in_databases(PAYLOAD) == set()
    assert IdempotencyRecord.objects.count() == record_count > 0
