"""A frozen worker records nothing after its lease expires, and is disconnected if it holds locks."""

import signal
import threading

import psycopg
import pytest

from scripts.servers.processes import signal_tree
from tests.e2e.invariants import check
from tests.e2e.stage import QUICK
from tests.support.net.receiver import Reply

SHORT_GUARD = "2s"
GUARD = "webhooks_app.db.dialect.postgresql:IDLE_TRANSACTION_TIMEOUT"


def test_results_of_expired_lease_are_rejected(stage):
    """The worker got responses, but must not record or count them after another worker took over."""
    gate = threading.Event()
    stage.receiver.on("a", Reply(gate=gate))
    stage.endpoint(policy_overrides={**QUICK, "total_timeout": 3.0})
    frozen = stage.worker(concurrency=1)
    events = stage.emit_many(4)
    stage.until(lambda: stage.receiver.count("a") == 4, "requests are open")
    frozen.freeze()
    gate.set()
    other = stage.worker(concurrency=1)
    stage.tick()
    stage.settle()
    before = stage.rows("SELECT id, delivery_id, number FROM webhooks_app_attempt ORDER BY id")
    other.close()
    frozen.thaw()
    # Only the resumed worker delivers these, after it has tried to record its earlier attempts.
    later = stage.emit(2)
    stage.settle()
    report = check(stage.receiver.posts, events + later, endpoints=1)
    after = stage.rows("SELECT id, delivery_id, number FROM webhooks_app_attempt ORDER BY id")
    assert set(before) < set(after)
    assert not frozen.said("Could not record a batch"), "only the unique numbers stopped it, not the fence"
    assert len(after) == 6
    assert report.unrecorded_requests == 4
    assert {post.attempt for post in stage.receiver.posts} == {1}
    assert stage.value("SELECT consecutive_failures FROM webhooks_app_endpointstate") == 0


def test_worker_frozen_while_leasing_is_disconnected(stage):
    """The server releases the locks so that other workers can deliver. The worker reconnects on resuming."""
    fault = {"at": "webhooks_app.pipeline.lease.claim:find_candidates", "when": "before", "do": "stop"}
    stage.choice.constants[GUARD] = SHORT_GUARD
    stage.endpoint("a")
    stage.endpoint("b", tenant="u")
    frozen = stage.worker(concurrency=1, faults=[fault])
    events = stage.emit(2) + stage.emit(2, tenant="u")
    stage.until(lambda: stage.struck(fault) is not None, "the worker froze")
    stage.worker(concurrency=1)
    stage.tick()
    stage.settle()
    assert "idle-in-transaction timeout" not in frozen.text()
    so_far = len(frozen.text())
    signal_tree(stage.struck(fault), signal.SIGCONT)
    later = stage.emit(4)
    stage.settle()
    stage.until(lambda: "] succeeded in" in frozen.text()[so_far:], "the sleeper works again")
    report = check(stage.receiver.posts, events + later, endpoints=1)
    assert report.unrecorded_requests == 0


def test_one_locked_endpoint_does_not_stop_the_others(stage):
    """An open transaction that locks one row, for example in psql, blocks only that endpoint."""
    stuck = stage.endpoint("stuck")
    stage.endpoint("free")
    stage.worker(concurrency=1)
    stage.tick()
    with psycopg.connect(stage.choice.database) as person:
        person.execute(
            "SELECT 1 FROM webhooks_app_endpointstate WHERE endpoint_id = %s FOR UPDATE", [stuck.pk]
        )
        events = stage.emit(5)
        stage.until(lambda: stage.receiver.count("free") == 5, "the other endpoint got its events")
        assert stage.receiver.count("stuck") == 0
    stage.settle()
    assert check(stage.receiver.posts, events, endpoints=2).unrecorded_requests == 0


@pytest.mark.parametrize("place", [0, pytest.param(1, marks=pytest.mark.chaos)])
def test_batch_is_recorded_despite_locked_endpoint(stage, place):
    """A row is locked while requests are in flight. The other endpoint's results are still recorded."""
    names = ["first", "second"]
    gate = threading.Event()
    for name in names:
        stage.receiver.on(name, Reply(gate=gate))
    endpoints = [stage.endpoint(name) for name in names]
    stage.worker(concurrency=1)
    events = stage.emit(2)
    stage.until(lambda: len(stage.receiver.posts) == 4, "requests are open")
    stage.tick()
    with psycopg.connect(stage.choice.database) as person:
        person.execute(
            "SELECT 1 FROM webhooks_app_endpointstate WHERE endpoint_id = %s FOR UPDATE",
            [endpoints[place].pk],
        )
        gate.set()
        free = endpoints[1 - place].pk
        stage.until(
            lambda: (
                stage.value("SELECT count(*) FROM webhooks_app_attempt WHERE endpoint_id = %s", free) == 2
            ),
            "the other endpoint's outcomes are recorded",
        )
    stage.settle()
    check(stage.receiver.posts, events, endpoints=2)
    assert [stage.receiver.count(name) for name in names][1 - place] == 2
