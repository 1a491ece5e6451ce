"""The portal's Python consumer, run as a process exactly as the page shows it.

The sample's handler prints each event. To make it fail or take time, a test replaces `print`.
"""

import ast
import html
import os
import re
import subprocess
import sys
from contextlib import ExitStack

import pytest
from django.core.servers.basehttp import WSGIRequestHandler
from django.db import transaction

from tests.support.waiting import finishing_requests, wait_for
from webhooks_app import emit_many, endpoints
from webhooks_app.core.formats import FORMATS
from webhooks_app.extensions import BodyFormat, Content
from webhooks_app.models import Attempt, Delivery
from webhooks_app.worker import inline

pytestmark = pytest.mark.django_db(transaction=True)

FAIL_FIRST_EVENT = """
def print(event_id, *values, **options):
    if event_id == "event-0":
        raise ValueError("The handler failed.")
    __builtins__.print(event_id, *values, **options)
"""
# The first event is quick, so that the consumer pulls a batch. Two others take longer than the timeout.
TAKE_TIME = """
import time
def print(event_id, *values, **options):
    time.sleep(5 if event_id in ("event-5", "event-6") else 0)
    __builtins__.print(event_id, *values, **options)
"""


class TextFormat(BodyFormat):
    name = "text"
    label = "Text"

    def render(self, event, options):
        return Content("Zoë".encode(), media_type="text/plain")


class BinaryFormat(BodyFormat):
    name = "binary"
    label = "Binary"

    def render(self, event, options):
        return Content(b"\xff\x00", media_type="application/octet-stream")


class Consumers:
    """Creates a pull endpoint, and runs the sample from its page until the test ends."""

    def __init__(self, customer, output, stack):
        self.customer = customer
        self.output = output
        self.stack = stack

    def create_endpoint(self, **options):
        self.endpoint, self.secret, self.token = endpoints.create_pull(["*"], "acme", **options)

    def start(self, prelude=""):
        page = self.customer.get(f"/portal/{self.endpoint.public_id}/consumer/").text
        sample = html.unescape(re.search(r"(?s)<pre[^>]*>(.*?)</pre>", page)[1])
        variables = {"PULL_TOKEN": self.token, "WEBHOOK_SECRET": self.secret or "", "no_proxy": "*"}
        variables["PYTHONUNBUFFERED"] = ""  # Otherwise, two consumers can mix the words of their lines.
        with self.output.open("a") as output, self.output.with_suffix(".log").open("a") as log:
            command = [sys.executable, "-X", "utf8", "-c", prelude + sample]
            process = subprocess.Popen(command, env=os.environ | variables, stdout=output, stderr=log)
        self.stack.enter_context(process)
        self.stack.callback(process.kill)

    def list_handled(self):
        """Return the words of each line that the handlers printed."""
        return [line.split(" ", 1) for line in self.output.read_text("utf-8").splitlines()]


@pytest.fixture
def consumers(visitor, live_server, settings, monkeypatch, tmp_path, _resolver):
    monkeypatch.setattr(WSGIRequestHandler, "disable_nagle_algorithm", True)
    settings.WEBHOOKS = {
        **settings.WEBHOOKS,
        "PULL_ENDPOINTS": True,
        "SITE_URL": live_server.url,
        "BODY_FORMATS": [f"{__name__}.TextFormat", f"{__name__}.BinaryFormat"],
    }
    with finishing_requests(), ExitStack() as stack:
        yield Consumers(visitor("jo@acme"), tmp_path / "handled.txt", stack)


def send(count, *, subjects=1, event_type="order.paid", data=None):
    events = (
        {"type": event_type, "data": data or {"n": n}, "event_id": f"event-{n}", "subject": str(n % subjects)}
        for n in range(count)
    )
    with transaction.atomic():
        emit_many({**event, "tenant": "acme"} for event in events)
    inline.run()


def wait_for_deliveries(count):
    wait_for(lambda: Delivery.objects.filter(state="delivered").count() == count)


@pytest.mark.slow
@pytest.mark.parametrize("name", [*FORMATS, "text", "binary"])
def test_every_format(consumers, name):
    consumers.create_endpoint(format=name)
    send(
        1, data={"statusUpdate": {"taskId": "1", "contextId": "1", "status": {"state": "TASK_STATE_WORKING"}}}
    )
    consumers.start()
    wait_for_deliveries(1)
    [(event_id, printed)] = consumers.list_handled()
    assert event_id == "event-0" or name == "mcp"
    event = ast.literal_eval(printed)
    assert event == {"text": "Zoë".encode(), "binary": b"\xff\x00"}.get(name) or isinstance(event, dict)


def test_plain_text_secret(consumers):
    consumers.create_endpoint(signing=["sha256", "v1"], secret="a plain secret, ü")
    consumers.secret = "a plain secret, ü"
    send(1)
    consumers.start()
    wait_for_deliveries(1)


def test_other_signature_scheme(consumers):
    consumers.create_endpoint(signing=["v1a"])
    send(1)
    consumers.start()
    wait_for_deliveries(1)


def test_wrong_secret_handles_nothing(consumers):
    consumers.create_endpoint()
    consumers.secret = "whsec_" + "A" * 32
    send(1)
    consumers.start()
    wait_for(lambda: "signature" in consumers.output.with_suffix(".log").read_text())
    assert consumers.list_handled() == []
    assert Delivery.objects.get().state == "pending"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("options", "expected"),
    [
        ({}, range(1, 30)),
        ({"ordering": "subject"}, [n for n in range(30) if n % 3]),
    ],
    ids=["unordered", "ordered"],
)
def test_failing_event_delays_only_its_ordering_group(consumers, options, expected):
    consumers.create_endpoint(policy_overrides={"waits": [3_600]}, **options)
    send(30, subjects=3)
    consumers.start(FAIL_FIRST_EVENT)
    wait_for_deliveries(len(expected))
    handled = [int(event_id.removeprefix("event-")) for event_id, _ in consumers.list_handled()]
    assert sorted(handled) == list(expected)
    failure = Attempt.objects.get(status="failed")
    assert (failure.error, bytes(failure.reply_body)) == ("failed_by_consumer", b"ValueError")
    for subject in range(3):
        assert [n for n in handled if n % 3 == subject] == [n for n in expected if n % 3 == subject]


@pytest.mark.long
def test_slow_handler_causes_no_repeats(consumers, settings):
    settings.WEBHOOKS = {**settings.WEBHOOKS, "PULL_ACK_SECONDS": 4}
    consumers.create_endpoint()
    send(30)
    consumers.start(TAKE_TIME)
    consumers.start(TAKE_TIME)
    wait_for_deliveries(30)
    handled = [event_id for event_id, _ in consumers.list_handled()]
    assert sorted(handled) == sorted(f"event-{n}" for n in range(30))
    assert Attempt.objects.count() == 30


@pytest.mark.slow
def test_wrong_secret_is_reported_for_each_message(consumers):
    consumers.create_endpoint(policy_overrides={"waits": [3_600]})
    consumers.secret = "another secret"
    send(3)
    consumers.start()
    wait_for(lambda: Attempt.objects.count() == 3)
    reasons = {bytes(attempt.reply_body) for attempt in Attempt.objects.all()}
    assert reasons == {b"The signature is wrong. Check WEBHOOK_SECRET."}
