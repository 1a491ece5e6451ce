"""Fixtures and steps for an endpoint that fails and is repaired in the portal."""

import re
from datetime import timedelta
from html import unescape

import pytest
from django.db import transaction
from django.utils import timezone

from tests.support.pages.admin import fields_of
from tests.support.pages.rows import OPERATOR
from webhooks_app import create_endpoint, emit
from webhooks_app.actions.endpoints.lifecycle import disable, enable
from webhooks_app.models import Delivery, Endpoint, Event
from webhooks_app.worker import inline


@pytest.fixture
def portal(visitor):
    return visitor("jo@acme")


@pytest.fixture
def create(db, receiver, network):
    network(REQUIRE_HTTPS=False, EXTRA_PORTS=[receiver.port])

    def run(**options):
        url = f"http://hooks.customer.com:{receiver.port}/in"
        overrides = {"waits": [8 * 3600]}
        return create_endpoint(
            url, ["order.*"], tenant="acme", policy_overrides=overrides, **options
        ).endpoint

    return run


def send(count, **options):
    with transaction.atomic():
        ids = [emit("order.paid", {}, tenant="acme", **options).id for _ in range(count)]
    inline.run()
    return ids


def work():
    inline.run_jobs()
    inline.run()


def fail(receiver, count, **options):
    """Emit events whose first attempt fails, then fix the receiver."""
    receiver.status = 500
    ids = send(count, **options)
    receiver.status = 200
    return ids


def miss(endpoint, count):
    disable(OPERATOR, endpoint)
    ids = send(count)
    enable(OPERATOR, endpoint)
    return ids


def backdate(age):
    """Make the endpoint and its events older."""
    at = timezone.now() - age
    Endpoint.objects.update(created_at=at - timedelta(days=1))
    Event.objects.update(occurred_at=at, recorded_at=at)
    Delivery.objects.update(occurred_at=at)


def press(client, page, label):
    """Submit the form of the first button with this label, and return the next page."""
    form = next(
        form for form in re.findall("(?s)<form.*?</form>", page.text) if re.search(f">{label} ?<", form)
    )
    action = re.search(r'action="([^"]*)"', form)
    return client.post(action[1] if action else page.wsgi_request.path, fields_of(form), follow=True)


def follow(client, page, label):
    return client.get(unescape(re.search(rf'href="([^"]*)"[^>]*>{label}\b', page.text)[1]))


def list_received(receiver):
    """Return the IDs of the events that the receiver accepted, except tests."""
    orders = {post.event_id for post in receiver.posts if b"order.paid" in post.body}
    return sorted(event_id for _, event_id in receiver.accepted if event_id in orders)
