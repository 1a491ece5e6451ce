"""The code that the test project adds to the app: inbound handlers, a listener and a topic source."""

import hmac
import os
import time

from django.conf import settings
from django.db import transaction
from django.test import Client

from webhooks_app import emit, on_event
from webhooks_app.destinations import Broker
from webhooks_app.inbound import webhook_handler
from webhooks_app.topics import Record, Source, TopicError

TOPIC_URL = "numbers://hooks.customer.com/orders"
TOPIC_PASSWORD = "a password for tests only"
# The second record is not JSON, so it is rejected.
RECORDS = [b'{"n":0}', b"{", b'{"n":2}', b'{"n":3}', b'{"n":4}']


def post_from_github(event_id: str, event_type: str = "push") -> int:
    """Send a signed webhook to the project, and return the response status."""
    secret = settings.WEBHOOKS["INBOUND_SECRETS"]["github"].encode()
    body = b'{"ref":"main"}'
    headers = {
        "X-GitHub-Delivery": event_id,
        "X-GitHub-Event": event_type,
        "X-Hub-Signature-256": "sha256=" + hmac.new(secret, body, "sha256").hexdigest(),
    }
    return Client().post("/in/github/", body, "application/json", headers=headers).status_code


@webhook_handler("github", "push")
def handle_push(webhook):
    assert webhook.data == {"ref": "main"}


@webhook_handler("github", "release")
def fail_once(webhook):
    assert webhook.attempt > 1


@on_event("call.waiting")
def record_call(event):
    with transaction.atomic():
        emit("call.made", event.data(), tenant="listened")


class NumbersBroker(Broker):
    kind = "numbers"
    ports = {"numbers": 7000}


class NumbersReader:
    """Reads the first COMPAT_RECORDS records, starting after the stored position."""

    def __init__(self, beginning):
        self.offset = int(beginning.positions.get("", -1)) + 1

    def read(self):
        offsets = range(self.offset, int(os.environ.get("COMPAT_RECORDS", len(RECORDS))))
        self.offset += len(offsets)
        time.sleep(0.05)
        return [Record(str(at), RECORDS[at], "application/json", offset=str(at)) for at in offsets]

    def ignore(self, *arguments):
        return None

    within = acknowledge = lag = close = ignore


class Numbers(Source):
    broker = NumbersBroker()

    def open(self, place, beginning, budget):
        if place.login.password != TOPIC_PASSWORD:
            raise TopicError("unauthorized")
        return NumbersReader(beginning)
