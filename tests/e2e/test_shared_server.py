"""With its own rate, a small server that many tenants share gets each event once from two workers."""

import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.support.net.receiver import Reply

from .run_command import run_command

pytestmark = pytest.mark.long

# Without the rate, their first requests alone would take longer than the timeout.
TENANTS = 60
EVENTS_PER_TENANT = 4


def test_server_is_not_flooded_and_another_host_does_not_wait(stage):
    rates = {"partner.e2e": {"per_second": 9, "burst": 50}}
    stage.choice.webhooks |= {"QUEUE": "notify", "RATE_LIMITS_BY_HOST": rates}
    with ThreadPoolExecutor(4) as server_workers:

        def respond(post):
            server_workers.submit(time.sleep, 0.4).result()
            return Reply()

        stage.receiver.on("partner", respond)
        stage.endpoint("other")
        events = []
        for number in range(TENANTS):
            stage.endpoint("partner", tenant=str(number))
            events += stage.emit_many(EVENTS_PER_TENANT, tenant=str(number))
        stage.emit_many(100)
        for _ in range(2):
            run_command(stage)
        stage.settle()

    posts = stage.receiver.at("partner")
    assert sorted(post.event_id for post in posts) == sorted(events)
    assert stage.receiver.at("other")[-1].at < posts[-50].at
