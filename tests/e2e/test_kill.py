"""No event is lost if a pool process or a whole worker is killed at any stage of the pipeline.

Each kill is injected at a specific call. An event is sent twice only if the crash happens after the request
is sent and before the attempt is recorded.
"""

import os
import signal
import threading
from pathlib import Path

import pytest

from tests.e2e.invariants import check
from tests.e2e.stage import QUICK, SHORT_LEASE
from tests.support.net.receiver import Reply

# An endpoint's initial concurrency limit. Each recorded batch doubles it.
WINDOW = 4

# Each row: the call, and whether the process dies before or after it.
OUTSIDE_OF_REQUESTS = [
    ("webhooks_app.worker.polling:poll_database", "after"),
    ("webhooks_app.pipeline.fan_out.batch:mark_dispatched", "before"),
    ("webhooks_app.worker.loop:fan_out_batch", "after"),
    ("webhooks_app.pipeline.lease.claim:_write_claims", "after"),
    ("webhooks_app.worker.loop:claim_deliveries", "after"),
    ("webhooks_app.pipeline.reporting.announce:report_recorded", "before"),
]
AROUND_REQUESTS = [
    ("webhooks_app.destinations.https:exchange", "before"),
    ("webhooks_app.pipeline.sending.in_flight:InFlight.finish", "before"),
    ("webhooks_app.pipeline.record.write:insert_attempts", "after"),
]


def faults_at(steps):
    return [{"at": at, "when": when, "do": "kill"} for at, when in steps]


def run_with_faults(stage, faults, **fields):
    stage.endpoint(policy_overrides=SHORT_LEASE, **fields)
    # Celery exits if a child dies during startup, so faults are injected only after it consumes messages.
    marks = [Path(f"{stage.flag(fault)}.0") for fault in faults]
    for mark in marks:
        mark.touch()
    worker = stage.worker(concurrency=1, faults=faults)
    stage.tick()
    stage.until(lambda: "] received" in worker.log.read_text(), "the worker takes messages")
    for mark in marks:
        mark.unlink()
    events = stage.emit(16)
    stage.settle()
    for fault in faults:
        stage.until(lambda fault=fault: stage.struck(fault) is not None, f"the fault {fault} struck")
    return check(stage.receiver.posts, events, endpoints=1)


def test_child_dies_with_no_request_in_flight(stage):
    # Send sequentially, so that no request is in flight while another is recorded.
    assert run_with_faults(stage, faults_at(OUTSIDE_OF_REQUESTS), max_in_flight=1).unrecorded_requests == 0


def test_child_dies_around_a_request(stage):
    faults = faults_at(AROUND_REQUESTS)
    # Two kills precede the first recorded batch, so only the last can see an increased concurrency limit.
    assert 1 <= run_with_faults(stage, faults).unrecorded_requests <= len(faults) * 2 * WINDOW


@pytest.mark.chaos
def test_child_dies_while_awaiting_response(stage):
    worker = stage.worker(concurrency=1)
    killed = []

    def respond(post):
        if not killed:
            killed.extend(worker.children)
            os.kill(killed[0], signal.SIGKILL)
        return Reply()

    stage.receiver.on("a", respond)
    stage.endpoint(policy_overrides=SHORT_LEASE)
    events = stage.emit(6)
    stage.tick()
    stage.settle()
    assert killed
    report = check(stage.receiver.posts, events, endpoints=1)
    assert 1 <= report.unrecorded_requests <= WINDOW
    first = stage.receiver.posts[0]
    again = [post for post in stage.receiver.posts if post.event_id == first.event_id]
    assert [post.attempt for post in again] == [1, 1]


@pytest.mark.parametrize(
    "orphans",
    [
        pytest.param(False, id="all of it"),
        pytest.param(True, id="only the main process", marks=pytest.mark.chaos),
    ],
)
def test_worker_dies(stage, orphans):
    """Orphaned pool processes either record their attempts or leave the deliveries to the next worker."""
    gate = threading.Event()
    stage.receiver.on("a", Reply(gate=gate))
    stage.endpoint(policy_overrides={**QUICK, "total_timeout": 3.0})
    worker = stage.worker(concurrency=2)
    stage.tick()
    events = stage.emit_many(8)
    stage.until(lambda: len(stage.receiver.posts) >= 3, "requests are open")
    if orphans:
        worker.kill_main()
    else:
        worker.kill()
    gate.set()
    stage.worker(concurrency=2)
    stage.settle()
    report = check(stage.receiver.posts, events, endpoints=1)
    assert report.unrecorded_requests <= WINDOW
    assert orphans or report.unrecorded_requests >= 1


def test_delivery_that_crashes_worker_fails_without_affecting_others(stage):
    fault = {
        "at": "webhooks_app.destinations.https:exchange",
        "when": "before",
        "do": "kill",
        "match": "poison.pill",
        "times": 9,
    }
    stage.choice.constants["webhooks_app.pipeline.lease.claim:LEASE_MARGIN"] = 1.0
    stage.endpoint(policy_overrides={"waits": [], "total_timeout": 2.5})
    poison = stage.emit(1, type="poison.pill")
    others = stage.emit(6)
    stage.worker(concurrency=1, faults=[fault])
    stage.tick()
    stage.settle()
    assert stage.struck(fault, 2)
    assert stage.struck(fault, 3) is None, "it was sent a fourth time"
    check(stage.receiver.posts, poison + others, endpoints=1, ends=("delivered", "exhausted"))
    lost = stage.rows("SELECT event_id, number, error FROM webhooks_app_attempt WHERE error <> ''")
    assert lost == [(poison[0], 1, "worker_lost")]
    assert {post.event_id for post in stage.receiver.posts} == set(others)
