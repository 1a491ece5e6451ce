"""With the default settings, a small receiver is not flooded, and a large but slow one is not starved."""

import re
import sys
import time
from collections import Counter
from contextlib import closing

import pytest

from tests.e2e import small_site
from tests.e2e.broker import redis_broker
from tests.e2e.choice import Choice
from tests.e2e.processes import Process
from tests.e2e.run_command import RunCommand
from tests.support.net.receiver import Receiver, Reply

pytestmark = pytest.mark.long

LIGHT_EVENTS = 8
SMALL_BACKLOG = 300
LARGE_BACKLOG = 1_000
LARGE_RESPONSE_SECONDS = 1.5
# The large backlog needs this many concurrent requests to arrive within 30 seconds. Unlike the elapsed time,
# the concurrency does not depend on the machine's speed.
REQUIRED_CONCURRENCY = LARGE_BACKLOG * LARGE_RESPONSE_SECONDS / 30
# The small backlog alone takes 90 seconds.
BACKLOG_TIMEOUT_SECONDS = 400
# The other end-to-end tests switch these limits off.
DEFAULT_RATE_LIMITS = {
    "HOST_RATE_LIMIT": {"per_second": 400, "burst": 2_000},
    "TENANT_RATE_LIMIT": {"per_second": 200, "burst": 1_000},
    "UNPROVEN_RATE_LIMIT": {"per_second": 1, "burst": 10},
}


class SmallServer(Process):
    """Gunicorn with one sync worker."""

    name = "gunicorn"
    ready_mark = "Booting worker"

    def command(self):
        options = ["--bind=127.0.0.1:0", "--workers=1", "--worker-class=sync", "--no-control-socket"]
        return [sys.executable, "-m", "gunicorn", *options, f"{small_site.__name__}:application"]

    @property
    def port(self):
        return int(re.search(r"Listening at: \S+:(\d+)", self.text())[1])

    def list_events(self):
        return re.findall(rf"{small_site.LOG_PREFIX}(\S+)", self.text())


class DefaultRunCommand(RunCommand):
    """`webhooks_run` without options."""

    def command(self):
        return [sys.executable, "-m", "tests.e2e.manage", "webhooks_run"]


@pytest.fixture
def small_server(tmp_path):
    with closing(SmallServer(tmp_path, Choice())) as server:
        yield server.start()


@pytest.fixture(params=["notify", "celery"], ids=["webhooks_run", "celery"])
def stage(request, make_stage, redis_url, small_server):
    receiver = Receiver(lambda _: Reply(delay=LARGE_RESPONSE_SECONDS))
    stage = make_stage(
        redis_broker(redis_url),
        receiver=receiver,
        QUEUE=request.param,
        EXTRA_PORTS=[receiver.port, small_server.port],
        **DEFAULT_RATE_LIMITS,
    )
    stage.choice.constants = {}
    stage.endpoint(tenant="small", url=f"http://small.e2e:{small_server.port}/", policy_overrides={})
    stage.endpoint("large", tenant="large", policy_overrides={})
    if request.param == "celery":
        stage.worker()
        stage.beat()
    else:
        command = DefaultRunCommand(stage.folder, stage.choice)
        stage.keep(command)
        stage.workers.append(command.start())
    return stage


def test_each_backlog_arrives_once_at_the_pace_of_its_receiver(stage, small_server):
    small_events = []
    large_events = []
    for _ in range(LIGHT_EVENTS):
        small_events += stage.emit(tenant="small")
        large_events += stage.emit(tenant="large")
        stage.settle()

    started_at = time.monotonic()
    small_events += stage.emit_many(SMALL_BACKLOG, tenant="small")
    large_events += stage.emit_many(LARGE_BACKLOG, tenant="large")
    stage.until(lambda: stage.open() == 0, "both backlogs", seconds=BACKLOG_TIMEOUT_SECONDS, every=1)

    large_posts = stage.receiver.at("large")
    handled_events = small_server.list_events()
    concurrency = stage.receiver.peak["/large"]
    failed_attempts = stage.value("SELECT count(*) FROM webhooks_app_attempt WHERE status <> 'succeeded'")
    print(
        f"The large receiver had its backlog after {large_posts[-1].at - started_at:.1f} s, with up to "
        f"{concurrency} concurrent requests. The small one handled {len(handled_events)} requests "
        f"for {len(small_events)} events. {failed_attempts} attempts failed."
    )
    assert failed_attempts == 0
    assert Counter(handled_events) == Counter(small_events)
    assert Counter(post.event_id for post in large_posts) == Counter(large_events)
    assert concurrency >= REQUIRED_CONCURRENCY
