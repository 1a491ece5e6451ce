"""A temporary error in the project's code delays only the affected work, which then resumes by itself."""

from collections import Counter
from collections.abc import Callable
from datetime import timedelta
from types import SimpleNamespace
from typing import Any

import pytest
from django.db import connections
from django.utils import timezone

from tests.support.actions.builders import make_endpoint
from tests.support.brokers.fake_kms import Kms
from tests.support.pipeline.driving import ALIAS, committed_in_both, waiting
from tests.support.pipeline.factories import EndpointFactory, emit_for
from tests.support.pipeline.fixtures import Clock
from tests.support.pipeline.receiver import Receiver, reply
from webhooks_app import endpoints
from webhooks_app.actions.retention.prune import prune
from webhooks_app.db import tenancy
from webhooks_app.models import Delivery, Event, Job, OutboxEntry
from webhooks_app.pipeline.fan_out import batch
from webhooks_app.pipeline.scheduling import backoff
from webhooks_app.worker import inline, sweep
from webhooks_app.worker.polling import poll_database


def refuse_connection() -> None:
    raise ConnectionError


def run_invalid_query() -> None:
    with connections[ALIAS].cursor() as cursor:
        cursor.execute("SELECT * FROM table_that_is_not_migrated_yet")


class Tenancy:
    """Runs `hooks[method]` whenever it is asked about the tenant "flaky"."""

    hooks: dict[str, Callable[[], object]] = {}

    def _run_hook(self, method: str, tenant_id: str | None) -> None:
        if tenant_id == "flaky" and method in self.hooks:
            self.hooks[method]()

    def partner_of(self, tenant_id: str) -> str:
        self._run_hook("partner_of", tenant_id)
        return "reseller"

    def is_suspended(self, tenant_id: str | None, partner_id: str | None) -> bool:
        self._run_hook("is_suspended", tenant_id)
        return False

    def retention_days(self, tenant_id: str) -> None:
        self._run_hook("retention_days", tenant_id)


@pytest.fixture
def hooks(configure: Callable[..., None]) -> dict[str, Any]:
    configure(TENANCY=f"{__name__}.Tenancy")
    Tenancy.hooks.clear()
    return Tenancy.hooks


def work() -> None:
    """Run a worker's steps until it would be idle. Unlike `inline.run()`, this respects the backoff."""
    sweep.run_sweep(ALIAS)
    inline.deliver()
    for _ in range(50):
        sources = poll_database(ALIAS).outboxes
        if not sources:
            return
        for source in sources:
            batch.fan_out_operational(ALIAS) if source is None else batch.fan_out_batch(ALIAS, source)
        inline.deliver()
    pytest.fail("The worker does not become idle.")


@pytest.mark.django_db
def test_lookup_that_fails_slowly_takes_at_most_a_tenth_of_the_workers_time(hooks, clock, monkeypatch):
    blocked = []

    def time_out():
        blocked.append(8)
        clock.advance(seconds=8)
        raise TimeoutError

    monkeypatch.setattr(backoff, "time", SimpleNamespace(monotonic=lambda: clock.ahead.total_seconds()))
    hooks["is_suspended"] = time_out
    delays = backoff.Backoff("a test")
    for _ in range(200):
        delays.look_up(ALIAS, ["flaky"], lambda tenant_id: tenancy.is_suspended(tenant_id, None))
        clock.advance(seconds=1)
    assert blocked == [8, 8, 8]


@pytest.mark.slow
@pytest.mark.django_db
@pytest.mark.parametrize("fail", [refuse_connection, run_invalid_query])
@pytest.mark.parametrize("method", ["partner_of", "is_suspended", "retention_days"])
def test_tenancy_error_delays_only_its_tenant(
    method: str, fail: Any, hooks: Any, receiver: Receiver, clock: Clock
):
    flaky = EndpointFactory(tenant_id="flaky", policy="quick", ordering="fifo")
    healthy, platform = EndpointFactory(tenant_id="healthy"), EndpointFactory(tenant_id=None)
    delayed = emit_for(flaky, 3)
    hooks[method] = fail
    for _ in range(5):
        (event,) = emit_for(healthy)
        work()
        assert event.id in receiver.ids(healthy)
        assert event.id in receiver.ids(platform)
        clock.advance(hours=1)
    assert receiver.ids(flaky) == []
    hooks.clear()
    delayed += emit_for(flaky)
    work()
    assert receiver.ids(flaky) == [event.id for event in delayed]
    assert Counter(Delivery.objects.values_list("state", "attempts")) == {("delivered", 1): 18}


@pytest.mark.slow
@pytest.mark.django_db(databases=["default", "second"])
@pytest.mark.parametrize("outbox", ["default", "second"])
def test_backlog_is_retried_with_growing_delays(
    outbox: str, hooks: Any, receiver: Receiver, clock: Clock, configure: Any, monkeypatch: Any
):
    configure(OUTBOX_DATABASES=["default", "second"])
    monkeypatch.setattr(batch, "FAN_OUT_BATCH_SIZE", 4)
    calls = []
    hooks["partner_of"] = lambda: (calls.append(1), refuse_connection())
    emit_for("flaky", 20, using=outbox)
    emit_for(EndpointFactory(tenant_id="healthy"), 20, using=outbox)
    for _ in range(60):
        work()
        assert len(receiver.requests) == 20
        clock.advance(seconds=1)
    assert 3 <= len(calls) <= 15
    assert not OutboxEntry.objects.using(outbox).filter(failures__gt=0).exists()


@pytest.mark.django_db
def test_attempt_is_recorded_while_partner_is_unknown(hooks: Any, receiver: Receiver, clock: Clock):
    flaky = EndpointFactory(tenant_id="flaky")
    partner = EndpointFactory(tenant_id=None, partner_id="reseller", events=["webhook.disabled"])
    receiver.always(flaky, reply(410))
    waiting(flaky)
    hooks["partner_of"] = refuse_connection
    work()
    assert Delivery.objects.get().state == "failed_permanent"
    hooks.clear()
    clock.advance(minutes=1)
    work()
    assert receiver.ids(partner) == [Event.objects.get(type="webhook.disabled").public_id]


@committed_in_both
@pytest.mark.pg
def test_tenancy_class_reconnects_to_its_database(hooks: Any, receiver: Receiver, clock: Clock):
    emit_for(EndpointFactory(tenant_id="flaky"))
    hooks["partner_of"] = Event.objects.using("second").count
    with connections["second"].cursor() as theirs, connections[ALIAS].cursor() as ours:
        theirs.execute("SELECT pg_backend_pid()")
        ours.execute("SELECT pg_terminate_backend(%s, 10000)", theirs.fetchone())
    work()
    clock.advance(minutes=1)
    work()
    assert len(receiver.requests) == 1


@pytest.mark.django_db
def test_recovery_job_survives_tenancy_error(hooks: Any, receiver: Receiver, clock: Clock):
    (event,) = emit_for("flaky")
    work()
    clock.advance(minutes=1)
    endpoints.recover(EndpointFactory(tenant_id="flaky"), timezone.now() - timedelta(hours=1))
    hooks["retention_days"] = lambda: 1 / 0
    inline.run_jobs()
    assert Job.objects.get().state == "running"
    hooks.clear()
    clock.advance(minutes=2)
    inline.run_jobs()
    work()
    assert (Job.objects.get().state, receiver.ids()) == ("succeeded", [event.id])


@pytest.mark.django_db
def test_pruning_skips_tenant_with_unknown_retention(hooks: Any, receiver: Receiver, clock: Clock):
    for tenant in ("flaky", "healthy"):
        emit_for(EndpointFactory(tenant_id=tenant))
    work()
    hooks["retention_days"] = refuse_connection
    clock.advance(days=40)
    prune()
    assert Event.objects.get().tenant_id == "flaky"


@pytest.mark.slow
@pytest.mark.django_db
def test_exponential_policy_outlasts_an_outage_of_71_hours(receiver: Receiver, clock: Clock):
    created = EndpointFactory.create_batch(20, tenant_id="acme", policy="exponential")
    recovery = timedelta(hours=71)
    for endpoint in created:
        receiver.always(endpoint, lambda _: reply(200 if clock.ahead > recovery else 500))
    emit_for("acme")
    work()
    while delivery := Delivery.objects.filter(state="pending").order_by("due_at").first():
        clock.ahead = max(clock.ahead, delivery.due_at - timezone.now()) + timedelta(seconds=5)
        inline.deliver()
    assert Counter(Delivery.objects.values_list("state", flat=True)) == {"delivered": 20}


@pytest.fixture
def key_service(configure: Callable[..., None]) -> None:
    configure(
        KEY_SERVICE=f"{Kms.__module__}.Kms",
        STATIC_HOSTS={"*.customer.com": ["127.0.0.1"]},
        ALLOW_NETWORKS=["127.0.0.0/8"],
    )


@pytest.mark.django_db
@pytest.mark.usefixtures("key_service")
def test_key_service_outage_does_not_use_the_retry_schedule(
    receiver: Receiver, clock: Clock, monkeypatch: Any
):
    endpoint = make_endpoint(signing=["rfc9421-es256"], policy="quick")
    receiver.script(endpoint, *[reply(500)] * 4)
    emit_for(endpoint)
    for hour in range(13):
        monkeypatch.setattr(Kms, "is_down", hour < 8)
        work()
        clock.advance(hours=1, seconds=1)
    assert (Delivery.objects.get().state, len(receiver.requests)) == ("delivered", 5)
