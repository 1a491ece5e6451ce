"""Nobody turns the sender against a stranger: who has taken nothing yet gets a trickle, nobody a flood."""

from collections.abc import Callable
from datetime import datetime, timedelta
from typing import Any

import pytest
from django.utils import timezone

from webhooks_app.actions.access.actor import operator
from webhooks_app.actions.endpoints.lifecycle import delete_endpoint, disable, enable
from webhooks_app.actions.endpoints.update import update_endpoint
from webhooks_app.core.states import AttemptResult
from webhooks_app.db import transactions as path_clock
from webhooks_app.destinations import https
from webhooks_app.models import Delivery, Endpoint, EndpointState, RateBucket
from webhooks_app.net.request import Request
from webhooks_app.worker import inline

from .driving import attempt, claim, keys_of, send, waiting
from .factories import EndpointFactory, PartnerFactory, TenantFactory, emit_for
from .receiver import OK, Receiver, reply

pytestmark = [pytest.mark.django_db, pytest.mark.once]

OPERATOR = operator("command", "test")
ATTACKER = "mallory"
VICTIM, OWN = "victim.example", "mallory.example"
SECONDS = 12
REFUSED = AttemptResult(error="connect", detail="refused", duration_ms=1)
# As often as a policy may: every second, whatever the answer. With a breaker, probes go out instead.
PUSHY = {"waits": [1] * 29, "jitter": 0}
PROBING = {**PUSHY, "breaker": {"failures": 1, "open_seconds": 1, "probe_seconds": 1, "probes": 100}}


class Stranger(Receiver):
    """A machine that never asked for anything; the customers at the same host and all others answer 200."""

    answer = REFUSED

    def post(self, request: Request) -> AttemptResult:
        super().post(request)
        return self.answer if VICTIM in request.url and "/customer" not in request.url else OK

    @property
    def hits(self) -> int:
        """How many requests it got."""
        return sum(VICTIM in request.url for request in self.requests)


class Steps:
    """A clock that stands still between its steps."""

    def __init__(self) -> None:
        self.now = timezone.now() + timedelta(hours=1)

    def __call__(self, moment: datetime) -> datetime:
        return self.now

    def pass_by(self, seconds: int, meanwhile: Callable[[int], object] = int) -> None:
        """Let everybody have what is due, every second."""
        for second in range(seconds):
            inline.deliver(keys_of(Endpoint.objects.order_by("pk")))
            meanwhile(second)
            self.now += timedelta(seconds=1)


@pytest.fixture
def stranger(monkeypatch: pytest.MonkeyPatch) -> Stranger:
    there = Stranger()
    monkeypatch.setattr(https, "transport", lambda: there)
    return there


@pytest.fixture
def clock(monkeypatch: pytest.MonkeyPatch, configure: Callable[..., None]) -> Steps:
    """Stop the path's clock; retries and probes may come every second, so that the limits alone must hold."""
    hosts = {host: ["127.0.0.1"] for host in (VICTIM, OWN)}
    configure(
        POLICY_BOUNDS={"min_wait": 1, "min_probe_wait": 1}, STATIC_HOSTS=hosts, ALLOW_NETWORKS=["127.0.0.0/8"]
    )
    stopped = Steps()
    monkeypatch.setattr(path_clock, "translate", stopped)
    return stopped


def make(count: int = 1, host: str = VICTIM, **values: Any) -> list[Endpoint]:
    """Make endpoints at a host, whose name may hold their number as `{}`."""
    values = {"tenant_id": ATTACKER, "policy_overrides": PUSHY, **values}
    return [EndpointFactory(url=f"https://{host.format(n)}/{n}", **values) for n in range(count)]


def emit(count: int = 1) -> None:
    emit_for(ATTACKER, count)
    inline.fan_out()


@pytest.mark.parametrize(
    ("answer", "policy", "host"),
    [
        (reply(404), PUSHY, VICTIM),
        (REFUSED, PUSHY, VICTIM),
        (reply(503), PROBING, VICTIM),
        (reply(404), PUSHY, f"shop-{{}}.{VICTIM}"),
    ],
    ids=["404", "refused", "probed", "many names"],
)
def test_one_event_makes_no_flood(
    stranger: Stranger, clock: Steps, answer: AttemptResult, policy: dict[str, Any], host: str
):
    stranger.answer = answer
    make(20, host, policy_overrides=policy)
    emit()
    clock.pass_by(SECONDS)
    # Each endpoint's first, a full bucket, and what flows into it.
    assert 20 < stranger.hits <= 20 + 10 + SECONDS


def switch(endpoint: Endpoint) -> None:
    """Begin a new life, in which no failure is remembered."""
    disable(OPERATOR, endpoint)
    enable(OPERATOR, endpoint)


def move(endpoint: Endpoint, host: str = VICTIM) -> None:
    """Give it a URL that nobody has tried yet, and its backlog with it."""
    url = f"https://{host}/{timezone.now().timestamp()}"
    update_endpoint(OPERATOR, endpoint, {"url": url, "retarget_pending": True})


def succeed_elsewhere(endpoint: Endpoint) -> None:
    """Let the attacker's own server take a few."""
    move(endpoint, OWN)
    attempt(endpoint)
    move(endpoint)


@pytest.mark.parametrize("trick", [switch, move, succeed_elsewhere])
def test_no_trick_gives_the_flood_back(stranger: Stranger, clock: Steps, trick: Callable[[Endpoint], None]):
    endpoints = make(20)
    emit(50)
    clock.pass_by(SECONDS, lambda second: trick(endpoints[second % 20]))
    assert stranger.hits <= 20 * 4 + 10 + SECONDS


def test_a_late_answer_of_the_old_url_proves_nothing_of_the_new_one(stranger: Stranger, clock: Steps):
    [endpoint] = make(host=OWN)
    emit(100)
    record = send(claim(endpoint))
    move(endpoint)
    record()
    clock.pass_by(SECONDS)
    assert stranger.hits <= 4 + 10 + SECONDS


def test_new_endpoints_bring_only_their_first_requests(stranger: Stranger, clock: Steps):
    """The API lets a key make thirty a minute."""
    endpoints = make(20)

    def replace(second: int) -> None:
        if second % 2 == 0:
            delete_endpoint(OPERATOR, endpoints.pop(0))
            endpoints.extend(make())
            emit(10)

    emit(10)
    clock.pass_by(SECONDS, replace)
    assert stranger.hits <= (20 + SECONDS / 2) * 4 + 10 + SECONDS


def test_a_customer_at_the_same_host_notices_nothing(stranger: Stranger, clock: Steps):
    make(20)
    emit(20)
    clock.pass_by(20)
    [customer] = make(host=f"{VICTIM}/customer", tenant_id="acme")
    waiting(customer, 60)
    inline.deliver(keys_of(Endpoint.objects.order_by("pk")))
    assert Delivery.objects.filter(endpoint=customer, state="delivered").count() == 60


def test_the_first_success_ends_the_trickle(stranger: Stranger, clock: Steps):
    [endpoint] = make()
    emit(100)
    clock.pass_by(20)
    assert EndpointState.objects.get().last_success_at is None
    stranger.answer = OK
    clock.pass_by(2)
    assert Delivery.objects.filter(endpoint=endpoint, state="delivered").count() == 100


@pytest.mark.parametrize("size", [10, 200_000])
def test_one_customer_leaves_others_half_of_the_trickle(stranger: Stranger, clock: Steps, size: int):
    """However many webhooks it has at their host, and whatever it sends there."""
    make(40)
    [other] = make(host=f"{VICTIM}/other", tenant_id="acme")
    waiting(other, 30)
    waiting(Endpoint.objects.filter(tenant_id=ATTACKER)[0], 20, data={"text": "x" * size})
    emit(5)
    clock.pass_by(60)
    assert sum("/other" in request.url for request in stranger.requests) >= 15


def test_who_shares_a_trickle_gets_a_turn(stranger: Stranger, clock: Steps):
    """One of twenty that fail is mended: it is found out soon, though it is the last in every order."""
    make(20)
    [mended] = make(host=f"{VICTIM}/late", tenant_id="acme")
    waiting(mended, 5)
    emit(20)
    clock.pass_by(5)
    Endpoint.objects.filter(pk=mended.pk).update(url=f"https://{VICTIM}/customer", revision=2)
    for _ in range(20):
        clock.pass_by(10)
        if not Delivery.objects.filter(endpoint=mended, state="pending").exists():
            break
    assert Delivery.objects.filter(endpoint=mended, state="delivered").count() == 5


@pytest.mark.parametrize("host", [VICTIM, f"shop-{{}}.{VICTIM}"], ids=["one name", "many names"])
def test_a_stranger_who_says_yes_to_everything_gets_no_flood_either(
    stranger: Stranger, clock: Steps, host: str
):
    stranger.answer = OK
    make(12, host)
    emit(120)
    clock.pass_by(1)
    # The limit, and the hundredth of it that a process need not ask for.
    assert 1_000 <= stranger.hits <= 1_010
    clock.pass_by(1)
    assert 1_200 <= stranger.hits <= 1_212


def test_a_partner_has_the_limit_of_a_tenant(stranger: Stranger, clock: Steps):
    stranger.answer = OK
    make(12, f"shop-{{}}.{VICTIM}")
    umbrella = TenantFactory(id=ATTACKER, partner=PartnerFactory()).partner
    Endpoint.objects.update(tenant_id=None, partner_id=umbrella.pk)
    emit(120)
    clock.pass_by(1)
    assert 1_000 <= stranger.hits <= 1_010


def test_hosts_that_get_little_cost_no_rows(stranger: Stranger, clock: Steps):
    make(50, "shop-{}.example")
    emit(3)
    clock.pass_by(1)
    assert len(stranger.requests) == 150
    assert not RateBucket.objects.filter(key__startswith="host:").exists()
