"""Endpoints that are changed, disabled or deleted while they have pending deliveries."""

import pytest

from tests.e2e.invariants import check
from tests.support.net.receiver import Reply
from webhooks_app.actions.deliveries.replay import replay
from webhooks_app.actions.endpoints.lifecycle import delete_endpoint, disable, enable
from webhooks_app.actions.endpoints.update import update_endpoint
from webhooks_app.worker import inline


def queue_without_sending(stage, count):
    """Emit and fan out while no worker runs: the deliveries wait in the table."""
    events = stage.emit(count)
    inline.fan_out()
    return events


def test_endpoints_change_with_pending_deliveries(stage):
    """Pending deliveries use the endpoint's current state. They can be replayed after it is enabled again."""
    off, gone, moved = (stage.endpoint(name) for name in ("off", "gone", "old"))
    events = queue_without_sending(stage, 20)
    disable(stage.actor, off)
    delete_endpoint(stage.actor, gone)
    update_endpoint(stage.actor, moved, {"url": stage.receiver.url("new"), "retarget_pending": True})
    stage.worker(concurrency=1)
    stage.tick()
    stage.settle()
    check(stage.receiver.posts, events, endpoints=3, ends=("dead_lettered", "delivered"))
    ended = stage.rows(
        "SELECT endpoint_id, last_error, attempts, count(*) FROM webhooks_app_delivery GROUP BY 1, 2, 3"
    )
    assert sorted(ended) == [
        (off.pk, "endpoint_disabled", 0, 20),
        (gone.pk, "endpoint_deleted", 0, 20),
        (moved.pk, "", 1, 20),
    ]
    assert {post.path for post in stage.receiver.posts} == {"/new"}
    enable(stage.actor, off)
    assert replay(stage.actor, off, event_ids=events).queued == 20
    stage.settle()
    assert stage.receiver.count("off") == 20
    assert stage.receiver.count("gone") == 0


@pytest.mark.chaos
def test_disabled_between_two_attempts(stage):
    """The endpoint is read again for every attempt, so the retry sends no request."""
    stage.receiver.on("a", Reply(500))
    endpoint = stage.endpoint()
    stage.worker(concurrency=1)
    stage.tick()
    events = stage.emit(3)
    stage.until(lambda: stage.value("SELECT count(*) FROM webhooks_app_attempt") == 3, "all failed once")
    disable(stage.actor, endpoint)
    stage.settle()
    assert check(stage.receiver.posts, events, endpoints=1, ends=("dead_lettered",)).posts == 3


@pytest.mark.chaos
def test_missing_events_fail_once_without_blocking_others(stage):
    """Of five events, one has lost its row and body, and another only its body."""
    stage.endpoint()
    events = queue_without_sending(stage, 5)
    stage.rows("DELETE FROM webhooks_app_event WHERE public_id = %s", events[0])
    stage.rows("DELETE FROM webhooks_app_outboxentry WHERE event_id = ANY(%s)", events[:2])
    worker = stage.worker(concurrency=1)
    stage.tick()
    stage.settle()
    assert {post.event_id for post in stage.receiver.posts} == set(events[2:])
    ended = stage.rows(
        "SELECT state, last_error, count(*) FROM webhooks_app_delivery GROUP BY 1, 2 ORDER BY 1"
    )
    assert ended == [("dead_lettered", "event_unavailable", 2), ("delivered", "", 3)]
    assert worker.text().count("event_unavailable") == 2, "operators see one warning each"
    state = stage.rows("SELECT enabled, consecutive_failures FROM webhooks_app_endpointstate")
    assert state == [(True, 0)]
