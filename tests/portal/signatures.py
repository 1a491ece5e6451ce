"""An endpoint whose receiver verifies signatures with the official library."""

import base64
import re
from html import unescape

import pytest
from django.db import transaction
from standardwebhooks import Webhook, WebhookVerificationError

from tests.support.api import rows
from tests.support.net.receiver import Receiver, Reply
from webhooks_app import emit
from webhooks_app.models import Delivery
from webhooks_app.worker import inline

SECRET = "whsec_" + base64.b64encode(bytes(range(100, 132))).decode()
HINT = SECRET[-5:-1]


def verify_with(secret):
    """Return a receiver's script that responds with 401 to an invalid signature."""

    def respond(post):
        try:
            Webhook(secret).verify(post.body, post.headers)
        except WebhookVerificationError:
            return Reply(401, body=b"invalid signature")
        return Reply(200)

    return respond


@pytest.fixture
def receiver(configure):
    with Receiver() as server:
        configure(
            REQUIRE_HTTPS=False,
            EXTRA_PORTS=[server.port],
            STATIC_HOSTS={"*.e2e": ["127.0.0.1"]},
            QUEUE="poll",
            UNPROVEN_RATE_LIMIT=None,
            SITE_URL="https://shop.example",
        )
        yield server


def create(receiver, **values):
    return rows.endpoint("acme", **{"url": receiver.url("in"), "events": ["order.*"], **values})


def deliver(*payloads):
    """Emit and send events, and return the newest delivery."""
    with transaction.atomic():
        for data in payloads or [{"order": 1}]:
            emit("order.paid", data, tenant="acme")
    inline.run()
    return Delivery.objects.latest("pk")


def run_test(client, endpoint, action="test"):
    """Send a test from the portal, and return the URL of its result."""
    return client.post(f"/portal/{endpoint.public_id}/{action}/").url


def read(client, url):
    response = client.get(url)
    assert response.status_code == 200, url
    return unescape(response.text)


def read_hints(page):
    return re.findall(r'translate="no">…<code>(.*?)</code>', page)
