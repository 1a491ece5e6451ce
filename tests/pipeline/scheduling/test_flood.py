"""Customers cannot use the app to flood a third-party host.

Endpoints that have never accepted a request (unproven endpoints) share a low rate limit, and every host has
an overall limit.
"""

from collections.abc import Callable
from datetime import datetime, timedelta
from typing import Any

import pytest
from django.utils import timezone

from tests.support.pipeline.driving import attempt, claim, keys_of, send, waiting
from tests.support.pipeline.factories import EndpointFactory, PartnerFactory, TenantFactory, emit_for
from tests.support.pipeline.receiver import OK, Receiver, reply
from webhooks_app.actions.access.actor import operator
from webhooks_app.actions.endpoints.lifecycle import delete_endpoint, disable, enable
from webhooks_app.actions.endpoints.update import update_endpoint
from webhooks_app.core.states import AttemptResult
from webhooks_app.db import transactions as path_clock
from webhooks_app.destinations import https
from webhooks_app.models import Delivery, Endpoint, EndpointState, RateBucket
from webhooks_app.net.request import Request
from webhooks_app.worker import inline

pytestmark = [pytest.mark.django_db, pytest.mark.once]

OPERATOR = operator("command", "test")
ATTACKER = "mallory"
VICTIM, OWN = "victim.example", "mallory.example"
SECONDS = 12
REFUSED = AttemptResult(error="connect", detail="refused", duration_ms=1)
# The most aggressive policy retries every second after any response. With a breaker, probes are sent instead.
PUSHY = {"waits": [1] * 29, "jitter": 0}
PROBING = {**PUSHY, "breaker": {"failures": 1, "open_seconds": 1, "probe_seconds": 1, "probes": 100}}


class ThirdPartyHost(Receiver):
    """A third-party target. All other endpoints, including those on the same host, respond with 200."""

    answer = REFUSED

    def post(self, request: Request) -> AttemptResult:
        super().post(request)
        return self.answer if VICTIM in request.url and "/customer" not in request.url else OK

    @property
    def hits(self) -> int:
        """The number of requests that the target received."""
        return sum(VICTIM in request.url for request in self.requests)


class Steps:
    """A clock that only advances explicitly."""

    def __init__(self) -> None:
        self.now = timezone.now() + timedelta(hours=1)

    def __call__(self, timestamp: datetime) -> datetime:
        return self.now

    def pass_by(self, seconds: int, meanwhile: Callable[[int], object] = int) -> None:
        """Send all due deliveries once per simulated second."""
        for second in range(seconds):
            inline.deliver(keys_of(Endpoint.objects.order_by("pk")))
            meanwhile(second)
            self.now += timedelta(seconds=1)


@pytest.fixture
def third_party(monkeypatch: pytest.MonkeyPatch) -> ThirdPartyHost:
    there = ThirdPartyHost()
    monkeypatch.setattr(https, "transport", lambda: there)
    return there


@pytest.fixture
def clock(monkeypatch: pytest.MonkeyPatch, configure: Callable[..., None]) -> Steps:
    """Freeze the clock and allow retries and probes every second, so that only the rate limits apply."""
    hosts = {host: ["127.0.0.1"] for host in (VICTIM, OWN)}
    configure(
        POLICY_BOUNDS={"min_wait": 1, "min_probe_wait": 1}, STATIC_HOSTS=hosts, ALLOW_NETWORKS=["127.0.0.0/8"]
    )
    stopped = Steps()
    monkeypatch.setattr(path_clock, "translate", stopped)
    return stopped


def make(count: int = 1, host: str = VICTIM, **values: Any) -> list[Endpoint]:
    """Create endpoints on a host. `{}` in the hostname is replaced with the endpoint's number."""
    values = {"tenant_id": ATTACKER, "policy_overrides": PUSHY, **values}
    return [EndpointFactory(url=f"https://{host.format(n)}/{n}", **values) for n in range(count)]


def emit(count: int = 1) -> None:
    emit_for(ATTACKER, count)
    inline.fan_out()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("response", "policy", "host"),
    [
        (reply(404), PUSHY, VICTIM),
        (REFUSED, PUSHY, VICTIM),
        (reply(503), PROBING, VICTIM),
        (reply(404), PUSHY, f"shop-{{}}.{VICTIM}"),
    ],
    ids=["404", "refused", "probed", "many names"],
)
def test_one_event_cannot_cause_flood(
    third_party: ThirdPartyHost, clock: Steps, response: AttemptResult, policy: dict[str, Any], host: str
):
    third_party.answer = response
    make(20, host, policy_overrides=policy)
    emit()
    clock.pass_by(SECONDS)
    # The first request of each endpoint, plus a full bucket and its refill.
    assert 20 < third_party.hits <= 20 + 10 + SECONDS


def switch(endpoint: Endpoint) -> None:
    """Start a new generation, which clears the failure history."""
    disable(OPERATOR, endpoint)
    enable(OPERATOR, endpoint)


def move(endpoint: Endpoint, host: str = VICTIM) -> None:
    """Move the endpoint and its backlog to an untried URL."""
    url = f"https://{host}/{timezone.now().timestamp()}"
    update_endpoint(OPERATOR, endpoint, {"url": url, "retarget_pending": True})


def succeed_elsewhere(endpoint: Endpoint) -> None:
    """Have the attacker's own server accept a few requests."""
    move(endpoint, OWN)
    attempt(endpoint)
    move(endpoint)


@pytest.mark.slow
@pytest.mark.parametrize("trick", [switch, move, succeed_elsewhere])
def test_endpoint_changes_do_not_bypass_flood_limit(
    third_party: ThirdPartyHost, clock: Steps, trick: Callable[[Endpoint], None]
):
    endpoints = make(20)
    emit(50)
    clock.pass_by(SECONDS, lambda second: trick(endpoints[second % 20]))
    assert third_party.hits <= 20 * 4 + 10 + SECONDS


def test_late_response_from_old_url_does_not_prove_new_url(third_party: ThirdPartyHost, clock: Steps):
    [endpoint] = make(host=OWN)
    emit(100)
    record = send(claim(endpoint))
    move(endpoint)
    record()
    clock.pass_by(SECONDS)
    assert third_party.hits <= 4 + 10 + SECONDS


def test_new_endpoints_add_only_one_request_each(third_party: ThirdPartyHost, clock: Steps):
    """An API key can create thirty endpoints per minute."""
    endpoints = make(20)

    def replace(second: int) -> None:
        if second % 2 == 0:
            delete_endpoint(OPERATOR, endpoints.pop(0))
            endpoints.extend(make())
            emit(10)

    emit(10)
    clock.pass_by(SECONDS, replace)
    assert third_party.hits <= (20 + SECONDS / 2) * 4 + 10 + SECONDS


def test_healthy_endpoint_on_same_host_is_unaffected(third_party: ThirdPartyHost, clock: Steps):
    make(20)
    emit(20)
    clock.pass_by(20)
    [customer] = make(host=f"{VICTIM}/customer", tenant_id="acme")
    waiting(customer, 60)
    inline.deliver(keys_of(Endpoint.objects.order_by("pk")))
    assert Delivery.objects.filter(endpoint=customer, state="delivered").count() == 60


def test_first_success_lifts_unproven_limit(third_party: ThirdPartyHost, clock: Steps):
    [endpoint] = make()
    emit(100)
    clock.pass_by(20)
    assert EndpointState.objects.get().last_success_at is None
    third_party.answer = OK
    clock.pass_by(2)
    assert Delivery.objects.filter(endpoint=endpoint, state="delivered").count() == 100


@pytest.mark.slow
@pytest.mark.parametrize("size", [10, 200_000])
def test_one_customer_uses_at_most_half_of_unproven_limit(
    third_party: ThirdPartyHost, clock: Steps, size: int
):
    """This holds for any number of endpoints and events."""
    make(40)
    [other] = make(host=f"{VICTIM}/other", tenant_id="acme")
    waiting(other, 30)
    waiting(Endpoint.objects.filter(tenant_id=ATTACKER)[0], 20, data={"text": "x" * size})
    emit(5)
    clock.pass_by(60)
    assert sum("/other" in request.url for request in third_party.requests) >= 15


def test_endpoints_sharing_unproven_limit_are_not_starved(third_party: ThirdPartyHost, clock: Steps):
    """One of twenty failing endpoints recovers. It is retried soon, although it sorts last."""
    make(20)
    [repaired] = make(host=f"{VICTIM}/late", tenant_id="acme")
    waiting(repaired, 5)
    emit(20)
    clock.pass_by(5)
    Endpoint.objects.filter(pk=repaired.pk).update(url=f"https://{VICTIM}/customer", revision=2)
    for _ in range(20):
        clock.pass_by(10)
        if not Delivery.objects.filter(endpoint=repaired, state="pending").exists():
            break
    assert Delivery.objects.filter(endpoint=repaired, state="delivered").count() == 5


@pytest.mark.slow
@pytest.mark.parametrize("host", [VICTIM, f"shop-{{}}.{VICTIM}"], ids=["one name", "many names"])
def test_host_that_accepts_everything_is_still_rate_limited(
    third_party: ThirdPartyHost, clock: Steps, host: str
):
    third_party.answer = OK
    make(12, host)
    emit(120)
    clock.pass_by(1)
    # The limit, plus the 1% that a process can use without consulting the shared bucket.
    assert 1_000 <= third_party.hits <= 1_010
    clock.pass_by(1)
    assert 1_200 <= third_party.hits <= 1_212


def test_tenant_rate_limit_applies_to_partner(third_party: ThirdPartyHost, clock: Steps):
    third_party.answer = OK
    make(12, f"shop-{{}}.{VICTIM}")
    umbrella = TenantFactory(id=ATTACKER, partner=PartnerFactory()).partner
    Endpoint.objects.update(tenant_id=None, partner_id=umbrella.pk)
    emit(120)
    clock.pass_by(1)
    assert 1_000 <= third_party.hits <= 1_010


def test_low_traffic_hosts_create_no_bucket_rows(third_party: ThirdPartyHost, clock: Steps):
    make(50, "shop-{}.example")
    emit(3)
    clock.pass_by(1)
    assert len(third_party.requests) == 150
    assert not RateBucket.objects.filter(key__startswith="host:").exists()
