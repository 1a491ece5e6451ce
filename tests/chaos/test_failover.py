"""No committed event is lost when a synchronous standby is promoted in between the other faults.

CHAOS_EVENTS   The minimum number of events (default 2,000).
CHAOS_SEED     Repeats the order of faults of an earlier run, though not its timing.
"""

import os
import random
import time
from collections import Counter

import pytest
from django.db import connections

from tests.chaos.monkey import WEIGHTS, Monkey
from tests.chaos.replication import ReplicatedPostgres
from tests.chaos.scenario import Emitter, fields_of, seed
from tests.e2e.broker import Broker
from tests.e2e.invariants import check
from tests.e2e.listening import deliver_one_at_a_time, start_worker, wait_for_listener
from tests.e2e.settings import ALIAS
from tests.support.plugins.servers import requires

PROMOTION = "promote_standby"
EVENTS_PER_TRANSACTION = 50


class FastEmitter(Emitter):
    """A web process that emits several hundred events per second."""

    def command(self) -> list[str]:
        return [*super().command(), str(EVENTS_PER_TRANSACTION)]


@pytest.fixture
def cluster():
    with ReplicatedPostgres() as servers:
        yield servers


def inject_each_fault(monkey: Monkey, cluster: ReplicatedPostgres) -> None:
    """Inject every kind of fault once, in random order."""
    faults = [PROMOTION, *WEIGHTS]
    monkey.chance.shuffle(faults)
    for fault in faults:
        if fault == PROMOTION:
            cluster.promote_standby()
            connections[ALIAS].close()
            monkey.postgres = cluster.primary
            monkey.acts[PROMOTION] += 1
        else:
            monkey.inject(fault)
        time.sleep(monkey.chance.uniform(1.0, 3.0))


@requires("postgresql")
def test_no_event_is_lost_when_standby_is_promoted(cluster, own_redis, make_stage, capsys):
    min_events, chaos_seed = int(os.environ.get("CHAOS_EVENTS") or 2_000), seed()
    stage = make_stage(Broker(own_redis.url), postgres=cluster.url)
    stage.endpoint("quick", **fields_of("quick"))
    workers = [stage.worker(wait=False) for _ in range(2)]
    for worker in workers:
        worker.await_ready().supervise()
    emitter = FastEmitter(stage.folder, stage.choice)
    stage.keep(emitter)
    emitter.start(wait=False).supervise()
    stage.tick(1.0)
    stage.until(lambda: bool(stage.receiver.posts), "the first event arrives")

    monkey = Monkey(random.Random(chaos_seed), workers, [emitter], own_redis, cluster.primary)
    started, emitted = time.monotonic(), 0
    while emitted < min_events:
        inject_each_fault(monkey, cluster)
        emitted = len(emitter.confirmed())
        stage.until(
            lambda emitted=emitted: len(emitter.confirmed()) > emitted, "the emitter recovers", every=0.5
        )
    emitter.close()
    stage.settle(300)

    # A commit can succeed without the emitter seeing the confirmation. Such an event must arrive too.
    stored = {event_id for (event_id,) in stage.rows("SELECT event_id FROM webhooks_app_outboxentry")}
    committed = emitter.confirmed() | stored
    received = Counter(post.event_id for post in stage.receiver.posts)
    lost, uncommitted = committed - received.keys(), received.keys() - committed
    with capsys.disabled():
        print(f"\nCHAOS_SEED={chaos_seed}, {time.monotonic() - started:.0f} seconds")
        print(f"Faults injected: {monkey.acts.total()} {dict(sorted(monkey.acts.items()))}")
        print(f"Events committed: {len(committed)}")
        print(f"Events lost: {len(lost)}")
        print(f"Events duplicated: {sum(count > 1 for count in received.values())}")
        print(f"Events received but never committed: {len(uncommitted)}")
    assert not lost
    assert not uncommitted
    check(stage.receiver.posts, committed, endpoints=1)


@requires("postgresql")
def test_worker_listens_to_the_promoted_standby(cluster, own_redis, make_stage):
    stage = make_stage(Broker(own_redis.url), postgres=cluster.url, QUEUE="notify")
    stage.endpoint()
    start_worker(stage)
    wait_for_listener(stage)
    events = deliver_one_at_a_time(stage)
    cluster.promote_standby()
    connections[ALIAS].close()
    events += deliver_one_at_a_time(stage)
    wait_for_listener(stage)
    events += deliver_one_at_a_time(stage)
    assert {post.event_id for post in stage.receiver.posts} == set(events)
