"""A process that is forked just after an event can publish the project's tasks and its own wake-ups."""

import re
import sys
from contextlib import ExitStack

import pytest
import requests

from tests.e2e.broker import redis_broker
from tests.e2e.processes import ROOT, UWSGI, Process
from tests.support.timeouts import TIMEOUT_SECONDS

pytestmark = pytest.mark.long

SITE = "tests.e2e.forking_site"
GUNICORN = [sys.executable, "-m", "gunicorn", "--bind=127.0.0.1:0", "--no-control-socket", "--timeout=0"]
UWSGI_OPTIONS = ["--http-socket=127.0.0.1:0", "--threads=2", f"--module={SITE}"]


class Site(Process):
    def __init__(self, stage, command, ready_mark):
        super().__init__(stage.folder, stage.choice, environment={"PYTHONPATH": str(ROOT)})
        self._command = command
        self.ready_mark = ready_mark
        stage.keep(self)

    def command(self):
        return self._command

    def get(self):
        address = re.search(r"(?:Listening at: http://|bound to TCP address )(\S+)", self.text())[1]
        return requests.get(f"http://{address}", timeout=TIMEOUT_SECONDS).text


@pytest.fixture
def stage(make_stage, own_redis):
    return make_stage(redis_broker(own_redis.url))


def interrupt(server, state):
    """Return a context manager inside which the server has this state."""
    stack = ExitStack()
    if state == "frozen":
        stack.enter_context(server.frozen())
    elif state == "down":
        server.kill()
        stack.callback(server.start)
    return stack


@pytest.mark.parametrize(
    ("state", "is_connected"), [("up", False), ("down", False), ("frozen", False), ("frozen", True)]
)
def test_multiprocessing(stage, own_redis, state, is_connected):
    command = [sys.executable, "-m", SITE, str(stage.folder)]
    site = Site(stage, [*command, "--connected"] if is_connected else command, "connected")
    if is_connected:
        site.start()
    with interrupt(own_redis, state):
        (stage.folder / "fork").touch()
        if not is_connected:
            site.start(wait=False)
        stage.until(lambda: site.said("child started"), "the child starts")
    (stage.folder / "publish").touch()
    site.wait(TIMEOUT_SECONDS)
    assert site.said("child published"), site.text()


@pytest.mark.parametrize("state", ["up", "frozen"])
def test_gunicorn_with_preload(stage, own_redis, state):
    with interrupt(own_redis, state):
        site = Site(stage, [*GUNICORN, "--preload", SITE], "Booting worker").start()
    assert site.get() == "published"


@pytest.mark.parametrize(
    ("state", "options"),
    [
        ("up", ["--master"]),
        ("down", ["--master"]),
        ("up", ["--processes=2"]),
        ("up", ["--master", "--lazy-apps"]),
    ],
)
def test_uwsgi(stage, own_redis, state, options):
    with interrupt(own_redis, state):
        site = Site(stage, [UWSGI, *UWSGI_OPTIONS, *options], "spawned uWSGI worker").start()
    assert {site.get() for _ in range(6)} == {"published"}


def test_uwsgi_worker_sends_inline_after_its_master_has(stage):
    stage.endpoint()
    stage.choice.webhooks["QUEUE"] = "inline"
    site = Site(stage, [UWSGI, *UWSGI_OPTIONS, "--master"], "spawned uWSGI worker").start()
    assert site.said("threads: ['MainThread']")
    assert site.get() == "published"
    stage.settle()
    assert len({post.event_id for post in stage.receiver.posts}) == 2
