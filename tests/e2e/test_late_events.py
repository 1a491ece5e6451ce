"""With a real worker and a slow receiver, the reported waits agree with the receiver's log."""

import time
from statistics import median_low

import pytest

from tests.e2e.broker import redis_broker
from tests.e2e.run_command import run_command
from tests.e2e.settings import ALIAS
from tests.support.net.receiver import Receiver, Reply
from webhooks_app.api.serializers.health import WebhookHealth
from webhooks_app.db.transactions import db_now
from webhooks_app.models import Delivery, Endpoint
from webhooks_app.ops.health import Health
from webhooks_app.ops.waits import measure_wait

pytestmark = pytest.mark.long

EVENTS = 20
RESPONSE_SECONDS = 1.0
TOLERANCE_SECONDS = 1.0


def read_health():
    return WebhookHealth(Health(Endpoint.objects.select_related("state").get(), db_now(ALIAS))).data


def test_waits_and_limit_agree_with_the_receiver(make_stage, redis_url):
    receiver = Receiver(lambda _: Reply(delay=RESPONSE_SECONDS))
    stage = make_stage(redis_broker(redis_url), receiver=receiver, QUEUE="poll")
    stage.choice.constants = {}
    stage.endpoint(max_in_flight=2, policy_overrides={})
    emitted_at = {event_id: time.monotonic() for _ in range(EVENTS) for event_id in stage.emit()}
    stage.pause_until(time.monotonic() + 2 * TOLERANCE_SECONDS)
    assert read_health()["concurrency_hold"] is None

    run_command(stage)
    stage.until(lambda: len(receiver.posts) > 2, "the first responses")
    holds = []

    def watch_backlog():
        holds.append(read_health()["concurrency_hold"])
        return len(receiver.posts) >= EVENTS - 4

    stage.until(watch_backlog, "most of the backlog", every=0.1)
    stage.settle()

    reported = [hold for hold in holds if hold]
    print(f"The limit was reported in {len(reported)} of {len(holds)} responses.")
    assert len(reported) > len(holds) / 2
    assert {(hold["limit"], hold["reason"]) for hold in reported} == {(receiver.peak["/a"], "max_in_flight")}
    assert reported[-1]["latency_ms"] >= RESPONSE_SECONDS * 1000

    logged = {post.event_id: post.at - emitted_at[post.event_id] for post in receiver.posts}
    measured = {
        delivery.event.public_id: measure_wait(delivery, db_now(ALIAS)).seconds
        for delivery in Delivery.objects.all()
    }
    assert measured == pytest.approx(logged, abs=TOLERANCE_SECONDS)
    health = read_health()
    assert health["concurrency_hold"] is None
    assert health["waits"]["deliveries"] == EVENTS
    figures = health["waits"]["median_seconds"], health["waits"]["longest_seconds"]
    expected = median_low(logged.values()), max(logged.values())
    assert figures == pytest.approx(expected, abs=TOLERANCE_SECONDS)
