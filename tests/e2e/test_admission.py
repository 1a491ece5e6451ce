"""Admission checks with real workers: breakers, limits, pauses, suspensions and slow endpoints.

Held deliveries use no attempts and are sent automatically when the hold ends.
"""

import threading
import time

import pytest

from tests.e2e.broker import redis_broker
from tests.e2e.invariants import check
from tests.e2e.settings import ALIAS
from tests.e2e.stage import QUICK
from tests.support.net.receiver import Reply
from webhooks_app.actions.endpoints.lifecycle import pause, resume
from webhooks_app.db import transactions
from webhooks_app.models import Tenant

BREAKER = {"failures": 3, "open_seconds": 1, "probe_seconds": 1, "probes": 2, "successes_to_close": 1}


@pytest.mark.parametrize(
    "good_probes",
    [
        pytest.param(0, id="half-open by time", marks=pytest.mark.chaos),
        pytest.param(2, id="half-open by probes"),
    ],
)
def test_breaker_holds_deliveries_during_outage(stage, good_probes):
    up = threading.Event()
    stage.receiver.on("a", lambda post: Reply() if up.is_set() else Reply(500, delay=0.2))
    breaker = {**BREAKER, "probes_to_half_open": good_probes}
    stage.endpoint(policy_overrides={**QUICK, "breaker": breaker})
    stage.crew("one", "two")
    stage.tick(0.1)
    before = stage.emit_many(24)  # These supply the probes, even if a slow machine needs more rounds.
    stage.until(lambda: breaker_of(stage) != "closed", "the breaker opened")
    held = stage.emit(20)
    stage.until(lambda: len(probes(stage)) >= 3, "probes failed in two rounds")
    assert not any(map(stage.seen, held)), "one was sent while it was open"
    up.set()
    stage.settle()
    check(stage.receiver.posts, before + held, endpoints=1)
    assert breaker_of(stage) == "closed"
    failed_attempts = "SELECT DISTINCT number FROM webhooks_app_attempt WHERE error <> '' AND trigger = %s"
    assert stage.rows(failed_attempts, "schedule") == [(1,)], "a retry left while it was open"
    used = """SELECT DISTINCT d.attempts, d.step FROM webhooks_app_delivery d
        JOIN webhooks_app_event e ON e.id = d.event_id WHERE e.public_id = ANY(%s)"""
    assert stage.rows(used, held) == [(1, 0)], "what was held used an attempt"
    timestamps = probes(stage)
    rounds = zip(timestamps, timestamps[BREAKER["probes"] :], strict=False)
    assert all(later - earlier > 0.95 for earlier, later in rounds), "more probes than a round may have"


def breaker_of(stage):
    return stage.value("SELECT breaker FROM webhooks_app_endpointstate")


def probes(stage):
    """Return when each probe finished, by the database's clock, which the breaker uses."""
    found = stage.rows("SELECT created_at FROM webhooks_app_attempt WHERE trigger = 'probe' ORDER BY 1")
    return [finished_at.timestamp() for (finished_at,) in found]


def test_rate_limit_is_shared_by_two_workers(stage):
    rate, burst = 40, 10
    stage.endpoint(rate_limit={"per_second": rate, "burst": burst})
    stage.crew("one", "two")
    stage.tick()
    started = time.monotonic()
    events = stage.emit_many(100)
    stage.settle()
    assert check(stage.receiver.posts, events, endpoints=1).attempts == 100
    for number, post in enumerate(stage.receiver.posts, 1):
        assert number <= burst + rate * (post.at - started), "too many"
    duration = stage.receiver.posts[-1].at - started
    assert duration < 10 * (100 - burst) / rate, "too few"
    assert len({post.headers["user-agent"] for post in stage.receiver.posts}) == 2


def test_paused_and_suspended_endpoints_catch_up_on_resume(stage):
    paused = stage.endpoint("paused", tenant="t")
    stage.endpoint("suspended", tenant="u")
    stage.endpoint("free", tenant="v")
    pause(stage.actor, paused)
    tenants = Tenant.objects.using(ALIAS)
    tenants.create(id="u", suspended_at=transactions.db_now(ALIAS))
    stage.choice.constants["webhooks_app.worker.loop:SWEEP_INTERVAL_SECONDS"] = 0.5
    stage.crew("one", "two")
    stage.tick()
    events = [event for tenant in "tuv" for event in stage.emit(10, tenant=tenant)]
    stage.until(lambda: stage.receiver.count("free") == 10 and stage.open() == 20, "the free one got its")
    seconds = int(transactions.db_now(ALIAS).timestamp())
    stage.until(lambda: last_tick(stage) >= seconds + 2, "ticks have looked at what waits")
    assert {post.path for post in stage.receiver.posts} == {"/free"}
    resume(stage.actor, paused)
    stage.until(lambda: stage.receiver.count("paused") == 10, "what was paused left")
    tenants.filter(id="u").update(suspended_at=None)
    stage.until(lambda: stage.receiver.count("suspended") == 10, "what was suspended left")
    stage.settle()
    report = check(stage.receiver.posts, events, endpoints=1)
    assert (report.posts, report.attempts) == (30, 30)


def last_tick(stage):
    """Return the database time of the last sweep in seconds, or 0 if none has run."""
    return stage.value("SELECT COALESCE(max(value), 0) FROM webhooks_app_pipelinelock WHERE name = 'tick'")


@pytest.mark.chaos
def test_tenant_backlog_does_not_delay_other_tenant(stage):
    stage.receiver.on("many", Reply(delay=0.02))
    stage.endpoint("many", tenant="a")
    one = stage.endpoint("one", tenant="b")
    stage.emit_many(20_000, tenant="a")
    for name in ("one", "two"):
        stage.worker(wait=False, name=name, concurrency=1)
    stage.until(lambda: undispatched(stage) < 20_000, "the workers have begun")
    left = undispatched(stage)
    [event] = stage.emit(1, tenant="b")
    stage.until(lambda: stage.seen(event), "the other tenant's event arrived")
    ahead = stage.value(
        """SELECT count(*) FROM webhooks_app_delivery WHERE position < (SELECT position
        FROM webhooks_app_delivery WHERE endpoint_id = %s)""",
        one.pk,
    )
    assert left > 10_000
    assert ahead < 20_000 - left / 2, "its turn in the fan-out came after most of the others"
    assert stage.open() > 10_000, "it was sent after most of the others"


def undispatched(stage):
    """Return how many events wait for fan-out."""
    return stage.value("SELECT count(*) FROM webhooks_app_outboxentry WHERE dispatched_at IS NULL")


def senders(stage, name, events):
    """Return the workers that sent these events to path `/name`."""
    return {post.headers["user-agent"] for post in stage.receiver.at(name) if post.event_id in events}


def test_two_hundred_concurrent_failures_disable_endpoint_once(make_stage, redis_url):
    """Two workers send concurrently and record their results one after the other."""
    # With 135 request slots, one owner's share is over 100.
    stage = make_stage(redis_broker(redis_url), MAX_OPEN_REQUESTS=135, MAX_SENDER_THREADS=135)
    gate = threading.Event()
    stage.receiver.on("a", Reply(500, gate=gate))
    stage.endpoint(max_in_flight=200, policy_overrides={**QUICK, "total_timeout": 20.0})
    stage.rows(
        """UPDATE webhooks_app_endpointstate SET "window" = 200, consecutive_failures = 1,
        first_failure_at = now() - interval '2 days', failing_from = now() - interval '2 days'"""
    )
    events = stage.emit_many(200)
    stage.crew("one", "two")
    stage.tick()
    stage.until(lambda: stage.receiver.in_flight["/a"] == 200, "two hundred requests are open")
    gate.set()
    stage.settle()
    report = check(stage.receiver.posts, events, endpoints=1, ends=("dead_lettered",))
    assert (report.posts, report.attempts) == (200, 200)
    assert senders(stage, "a", events) == {"one", "two"}
    events_sql = "SELECT type, count(*) FROM webhooks_app_event WHERE type LIKE 'webhook.%%' GROUP BY type"
    assert dict(stage.rows(events_sql))["webhook.disabled"] == 1
    recorded = (
        "SELECT action, count(*) FROM webhooks_app_auditentry WHERE actor_kind = 'system' GROUP BY action"
    )
    assert dict(stage.rows(recorded)).pop("webhook.disabled") == 1
