"""Every accepted event is delivered or visible as pending or failed, and all counters agree with the rows.

Each seed produces a scenario of tenants, IDs, entry points, policies and outages. The expected deliveries
come from the test's own model. Set WEBHOOKS_ACCOUNTING_SEEDS to run more scenarios.
"""

import hmac
import json
import os
import re
from collections import Counter
from datetime import timedelta
from functools import partial
from itertools import count
from random import Random
from typing import Any, NamedTuple
from uuid import uuid4

import pytest
from django.db import transaction
from django.test import Client
from django.utils import timezone

from tests.support.actions.builders import OPERATOR
from tests.support.api.client import Api
from tests.support.ops.scraping import scrape
from tests.support.pipeline.driving import tick
from tests.support.pipeline.factories import EndpointFactory, emit_for
from tests.support.pipeline.fixtures import Clock
from tests.support.pipeline.receiver import OK, TIMEOUT, Receiver, headers_of, reply
from webhooks_app import create_endpoint, emit, endpoints
from webhooks_app.actions.access.actor import PERMISSIONS
from webhooks_app.actions.access.api_keys import create_api_key
from webhooks_app.actions.deliveries.cancel import cancel
from webhooks_app.actions.retention.prune import prune
from webhooks_app.core.states import FINAL_STATES
from webhooks_app.inbound import webhook_handler
from webhooks_app.models import Attempt, Delivery, Endpoint, EndpointState, OutboxEntry, TopicSubscription
from webhooks_app.pipeline.record import write
from webhooks_app.runtime.ids import new_id
from webhooks_app.topics.base import Record
from webhooks_app.topics.store import store_records
from webhooks_app.worker import inline

pytestmark = pytest.mark.django_db

SEEDS = range(int(os.environ.get("WEBHOOKS_ACCOUNTING_SEEDS", "6")))
TENANTS = ("a", "b", "c")
TYPES = ("order.paid", "order.shipped", "user.created")
FILTERS = {"*": TYPES, "order.*": TYPES[:2], "user.created": TYPES[2:]}
ENVIRONMENTS = ("live", "live", "live", "test")
RESPONSES = (OK, OK, reply(500), reply(500), TIMEOUT, reply(404), reply(429, retry_after="600"), reply(410))
PROVIDER_SECRET = "the provider's signing secret"


class Submission(NamedTuple):
    """The identity of an event. Submitting equal values again is a duplicate."""

    entry_point: str
    tenant: str
    environment: str
    id: str


def api_client(tenant: str | None = None, environment: str = "live") -> Api:
    scope = "tenant" if tenant else "platform"
    return Api(
        create_api_key(
            OPERATOR, scope=scope, scope_id=tenant, permissions=PERMISSIONS, environment=environment
        ).key
    )


def marker_in(body: bytes) -> str:
    return re.findall(r"marker-\d+", bytes(body).decode())[0]


class Scenario:
    def __init__(self, seed: int, receiver: Receiver, clock: Clock) -> None:
        self.random, self.receiver, self.clock = Random(seed), receiver, clock
        self.accepted: dict[Submission, tuple[str, str]] = {}
        # These hold pairs of an endpoint's primary key and an event's marker.
        self.expected: list[tuple[int, str]] = []
        self.received: list[tuple[int, str]] = []
        self.responses: dict[int, Any] = {}
        self.subscriptions: dict[str, TopicSubscription] = {}
        self.offsets = count()
        self.endpoints = [self.add_endpoint(tenant) for tenant in (*TENANTS, *TENANTS, None, None)]

    def add_endpoint(self, tenant: str | None) -> Endpoint:
        choice = self.random.choice
        endpoint, _ = create_endpoint(
            f"https://r{len(self.responses)}.hooks.test/",
            [choice(list(FILTERS))],
            ... if tenant is None else tenant,
            platform=tenant is None,
            environment=choice(ENVIRONMENTS),
            policy=choice(("standard", "strict", "exponential", "quick")),
            ordering=choice(("none", "none", "fifo")),
        )
        self.responses[endpoint.pk] = choice(RESPONSES[:5])
        self.receiver.always(endpoint, partial(self.respond, endpoint.pk))
        return endpoint

    def respond(self, endpoint_id: int, request: Any) -> Any:
        if self.responses[endpoint_id].ok and b"marker-" in request.body:
            self.received.append((endpoint_id, marker_in(request.body)))
        return self.responses[endpoint_id]

    def submit(self, entry_point: str) -> None:
        choice = self.random.choice
        environment = "live" if entry_point == "provider" else choice(ENVIRONMENTS)
        event = Submission(
            entry_point, choice(TENANTS), environment, choice(("1001", "1002", "inv-1", "INV-1"))
        )
        if event not in self.accepted:
            event_type, marker = self.accepted[event] = choice(TYPES), f"marker-{len(self.accepted)}"
            enabled = set(EndpointState.objects.filter(enabled=True).values_list("pk", flat=True))
            self.expected += [
                (endpoint.pk, marker)
                for endpoint in self.endpoints
                if endpoint.pk in enabled
                and endpoint.tenant_id in (None, event.tenant)
                and endpoint.environment == environment
                and event_type in FILTERS[endpoint.events[0]]
            ]
        event_type, marker = self.accepted[event]
        getattr(self, f"via_{entry_point}")(event, {"type": event_type, "data": {"id": marker}})

    def via_emit(self, event: Submission, content: dict[str, Any]) -> None:
        expires_at = self.random.choice((None, self.clock(timezone.now()) + timedelta(hours=2)))
        with transaction.atomic():
            emit(
                content["type"],
                content["data"],
                tenant=event.tenant,
                environment=event.environment,
                event_id=event.id,
                expires_at=expires_at,
            )

    def via_rest(self, event: Submission, content: dict[str, Any]) -> None:
        response = api_client(event.tenant, event.environment).post(
            "/events", {**content, "event_id": event.id}
        )
        assert response.status_code in (200, 202), response.content

    def via_topic(self, event: Submission, content: dict[str, Any]) -> None:
        """Store a record as the reader of any broker does. All tenants share the topic."""
        if event.environment not in self.subscriptions:
            self.subscriptions[event.environment] = TopicSubscription.objects.create(
                public_id=new_id("sub"),
                url=f"redis://broker.hooks.test/{event.environment}",
                tenant_attribute="tenantid",
                environment=event.environment,
                claim=uuid4(),
                next_at=timezone.now(),
                created_at=timezone.now(),
                updated_at=timezone.now(),
            )
        body = {**content, "specversion": "1.0", "source": "/shop", "id": event.id, "tenantid": event.tenant}
        record = Record(str(next(self.offsets)), json.dumps(body).encode(), "application/cloudevents+json")
        store_records(self.subscriptions[event.environment], [record])

    def via_provider(self, event: Submission, content: dict[str, Any]) -> None:
        body = json.dumps(content).encode()
        headers = {
            "X-Hub-Signature-256": f"sha256={hmac.digest(PROVIDER_SECRET.encode(), body, 'sha256').hex()}",
            "X-GitHub-Delivery": event.id,
            "X-GitHub-Event": "push",
        }
        response = Client().post(
            f"/webhooks/in/github/{event.tenant}", body, "application/json", headers=headers
        )
        assert response.status_code in (200, 202, 204), response.content

    def disturb(self) -> None:
        """Change a receiver's response, and sometimes act as an operator."""
        self.responses[self.random.choice(self.endpoints).pk] = self.random.choice(RESPONSES)
        pending, rng = list(Delivery.objects.filter(state="pending").order_by("pk")), self.random.random()
        if pending and rng < 0.3:
            cancel(OPERATOR, self.random.choice(pending))
        elif pending and rng < 0.45:
            endpoints.pause(self.random.choice(pending).endpoint)

    def check_events(self) -> None:
        markers = {entry.event_id: marker_in(entry.body) for entry in OutboxEntry.objects.all()}
        assert sorted(markers.values()) == sorted(marker for _, marker in self.accepted.values())
        rows = Delivery.objects.filter(event__type__in=TYPES).values_list(
            "endpoint", "event__public_id", "state"
        )
        states = {(endpoint_id, markers[event_id]): state for endpoint_id, event_id, state in rows}
        assert sorted(states) == sorted(self.expected)
        assert sorted(self.received) == sorted(key for key, state in states.items() if state == "delivered")
        # A receiver that deduplicates by webhook-id must not mistake one event for another.
        for request in self.receiver.requests:
            if b"marker-" in request.body:
                assert markers[headers_of(request)["webhook-id"]] == marker_in(request.body)


def check_counters() -> None:
    states = Counter(Delivery.objects.values_list("state", flat=True))
    failed = sum(states[state] for state in FINAL_STATES - {"delivered", "cancelled"})
    attempts = Attempt.objects.exclude(delivery=None).count()
    metrics = scrape()
    assert metrics["webhook_dead_total"] == failed
    assert metrics["webhook_deliveries_open"] == states["pending"]
    assert (
        sum(value for name, value in metrics.items() if name.startswith("webhook_attempts_total")) == attempts
    )
    assert metrics["webhook_attempt_duration_seconds_bucket{+Inf}"] == attempts
    # An OpenTelemetry Collector drops a histogram that lacks a count.
    assert metrics["webhook_attempt_duration_seconds_count"] == attempts
    query = {"since": (timezone.now() - timedelta(days=1)).isoformat(), "group_by": "webhook"}
    groups = [
        group
        for environment in ("live", "test")
        for group in api_client(environment=environment).get("/stats", query).json()["data"]
    ]
    assert sum(group["attempts"] for group in groups) == attempts
    assert sum(group["failed"] for group in groups) == failed
    for state in FINAL_STATES:
        assert metrics[f"webhook_deliveries_finished_total{{{state}}}"] == states[state]
        assert sum(group["final_states"][state] for group in groups) == states[state]
    for row in EndpointState.objects.all():
        own = Counter(
            Delivery.objects.filter(endpoint=row.pk).exclude(state="pending").values_list("state", flat=True)
        )
        assert (row.delivered, row.dead_lettered) == (own["delivered"], own.total() - own["delivered"])


@pytest.mark.slow
@pytest.mark.parametrize("seed", SEEDS)
def test_every_accepted_event_is_accounted_for(
    seed: int, receiver: Receiver, clock: Clock, configure: Any, monkeypatch: Any
):
    configure(
        STATIC_HOSTS={"*.hooks.test": ["127.0.0.1"]},
        ALLOW_NETWORKS=["127.0.0.0/8"],
        INBOUND_SECRETS={f"github/{tenant}": PROVIDER_SECRET for tenant in TENANTS},
    )
    monkeypatch.setattr(write, "random", Random(seed).random)

    @webhook_handler("github")
    def forward(webhook: Any) -> None:
        with transaction.atomic():
            emit(webhook.data["type"], webhook.data["data"], tenant=webhook.tenant)

    scenario = Scenario(seed, receiver, clock)
    for _ in range(10):
        for entry_point in scenario.random.sample(("emit", "rest", "topic", "provider") * 3, 8):
            scenario.submit(entry_point)
        inline.run_jobs()
        tick()
        scenario.check_events()
        scenario.disturb()
        clock.advance(seconds=scenario.random.choice((2, 40, 700, 10_000, 150_000)))
    check_counters()

    # After all receivers recover, nothing stays pending, and the counters survive their aggregation.
    scenario.responses = dict.fromkeys(scenario.responses, OK)
    for endpoint in Endpoint.objects.filter(state__paused_at__isnull=False):
        endpoints.resume(endpoint)
    for _ in range(12):
        clock.advance(hours=12)
        tick()
    prune()
    assert not Delivery.objects.filter(state="pending").exists()
    scenario.check_events()
    check_counters()


def test_failures_behind_an_open_breaker_are_counted(receiver: Receiver, clock: Clock):
    endpoint = EndpointFactory(policy="strict")
    receiver.always(endpoint, reply(500))
    emit_for(endpoint, 20)
    for _ in range(12):
        tick()
        clock.advance(hours=9.5)
    metrics = scrape()
    assert (
        metrics["webhook_dead_total"] == metrics["webhook_deliveries_finished_total{window_exceeded}"] == 20
    )
    check_counters()


@pytest.mark.parametrize("cause", ["deletion", "retention"])
def test_deliveries_of_a_paused_endpoint_are_counted_when_they_end(cause: str, clock: Clock):
    endpoint = EndpointFactory()
    endpoints.pause(endpoint)
    emit_for(endpoint, 3)
    tick()
    if cause == "deletion":
        endpoints.delete(endpoint)
        tick()
    else:
        clock.advance(days=31)
        prune()
    assert scrape()["webhook_dead_total"] == Delivery.objects.exclude(state="pending").count() == 3
