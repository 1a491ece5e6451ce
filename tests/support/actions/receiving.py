"""A loopback receiver that records requests, and an endpoint that points to it."""

import base64
from collections.abc import Iterator
from typing import Any

import pytest

from tests.support.actions.builders import make_endpoint
from tests.support.net.receiver import Receiver
from webhooks_app.models import Endpoint

SECRET = "whsec_" + base64.b64encode(b"k" * 32).decode()


@pytest.fixture
def receiver() -> Iterator[Receiver]:
    with Receiver(body=b"done") as server:
        yield server


@pytest.fixture
def endpoint(receiver: Receiver, network: Any) -> Endpoint:
    network(REQUIRE_HTTPS=False, EXTRA_PORTS=[receiver.port])
    url = f"http://hooks.customer.com:{receiver.port}/in?token=S3CRET"
    return make_endpoint(url=url, secret=SECRET)
