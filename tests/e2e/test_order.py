"""With real workers, a failure blocks only its own ordering group, and order is preserved."""

import threading

import pytest

from tests.e2e.invariants import check, check_order
from tests.e2e.settings import ALIAS
from tests.e2e.stage import QUICK
from tests.support.net.receiver import Reply
from webhooks_app.db import transactions
from webhooks_app.models import Endpoint
from webhooks_app.ops.health import Health

CHAIN = 50


def status_of(stage, endpoint):
    """Return what GET /v1/webhooks/{id}/status shows."""
    fresh = Endpoint.objects.using(ALIAS).select_related("state").get(pk=endpoint.pk)
    return Health(fresh, transactions.db_now(ALIAS))


def test_ordering_group_is_taken_over_after_kill(stage):
    """After a SIGKILL during a send group, the other worker continues only when the lease has expired."""
    reached, gate = threading.Event(), threading.Event()

    def respond(post):
        if b'"place":20}' not in post.body or reached.is_set():
            return Reply()
        reached.set()
        return Reply(gate=gate)

    stage.choice.constants["webhooks_app.pipeline.lease.claim:LEASE_MARGIN"] = 1.0
    stage.receiver.on("a", respond)
    endpoint = stage.endpoint(ordering="fifo", policy_overrides={**QUICK, "total_timeout": 2.0})
    workers = stage.crew("one", "two")
    events = stage.emit_many(60)
    stage.tick()
    stage.until(reached.is_set, "it is in the middle of a chain")
    before = status_of(stage, endpoint)
    by_process = {child: worker for worker in workers for child in worker.children}
    victim = by_process[int(before.owner.rpartition(":")[2])]
    until, claimed = stage.rows(
        "SELECT max(lease_until), count(*) FROM webhooks_app_delivery WHERE lease_until > now()"
    )[0]
    victim.kill()
    gate.set()
    killed_at = transactions.db_now(ALIAS)
    assert claimed > 1, "it was the end of a chain"
    stage.until(lambda: status_of(stage, endpoint).owner not in (None, before.owner), "another owns it")
    stage.settle()
    report = check(stage.receiver.posts, events, endpoints=1)
    assert check_order(stage.receiver, "a") == 1
    assert 1 <= report.unrecorded_requests < CHAIN
    assert stage.receiver.peak["/a"] == 1
    later = stage.value("SELECT min(created_at) FROM webhooks_app_attempt WHERE created_at > %s", killed_at)
    assert later >= until, "the lane was taken before the claim had lapsed"
    assert {post.headers["user-agent"] for post in stage.receiver.posts} == {"one", "two"}


@pytest.mark.chaos
def test_failing_owner_does_not_block_others(stage):
    """Fifty-five events, more than one send group, wait until the failing event is accepted."""
    healthy = threading.Event()

    def respond(post):
        return Reply(200 if healthy.is_set() or b'"owner":3' not in post.body else 500, delay=0.02)

    stage.receiver.on("a", respond)
    stage.endpoint(ordering="subject")
    stage.crew("one", "two")
    stage.tick()
    blocked = stage.emit_many(CHAIN + 5, owner=("order", "3"), data={"owner": 3})
    others = [
        event
        for _ in range(5)
        for owner in (0, 1, 2, 4, 5, 6, 7, 8, 9)
        for event in stage.emit(1, owner=("order", str(owner)), data={"owner": owner})
    ]
    stage.until(lambda: all(map(stage.seen, others)), "the others' events arrived")
    stage.until(lambda: tries(stage, blocked) >= 2, "the failing one was tried again")
    assert not any(map(stage.seen, blocked[1:])), "an event went past the one that fails"
    healthy.set()
    stage.settle()
    report = check(stage.receiver.posts, others + blocked, endpoints=1)
    assert check_order(stage.receiver, "a") == 10
    assert report.unrecorded_requests == 0


def tries(stage, events):
    """Return how many requests there were for these events."""
    return sum(post.event_id in events for post in list(stage.receiver.posts))
