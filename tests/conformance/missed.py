"""Make an endpoint miss events, and check that every report agrees on them."""

import re

import pytest
from django.contrib.auth.models import User
from django.urls import reverse

from tests.conformance.driving import now
from tests.conformance.monitoring import Monitor
from tests.support.net.servers import reply
from webhooks_app import endpoints
from webhooks_app.actions.access.actor import PERMISSIONS, Actor

REJECTED = reply("400 Bad Request", b"")


def resolve_actor(request):
    return Actor(kind="user", id="jo", scope="tenant", scope_id="acme", permissions=frozenset(PERMISSIONS))


def get_owner_emails(endpoint):
    return ["owner@customer.com"]


@pytest.fixture
def monitor(db, product, client, clock):
    product(ACTOR_RESOLVER=f"{__name__}.resolve_actor", OWNER_EMAILS=f"{__name__}.get_owner_emails")
    client.force_login(User.objects.create_superuser("staff"))
    return Monitor()


@pytest.fixture
def assert_missed(monitor, client, clock, monkeypatch):
    """Check the number of missed events in the API, the metrics, the admin and the portal."""
    now()  # This starts the clock, which then ignores the time that it is given.
    monkeypatch.setattr("django.utils.timezone.now", lambda: clock(None))

    def check(endpoint, expected):
        assert monitor.counts(endpoint)[2] == monitor.totals()[2] == expected
        pages = [
            reverse("admin:app_list", args=["webhooks_app"]),
            reverse("admin:webhooks_app_endpoint_change", args=[endpoint.pk]),
            reverse("webhooks_portal:webhook", args=[endpoint.public_id]),
        ]
        for page in pages:
            shown = re.findall(r">Recover (\d+)", client.get(page).content.decode())
            assert shown == ([str(expected)] if expected else []), page

    return check


def switch(simulation, *, enabled):
    simulation.wait(minutes=5)
    simulation.act(lambda: endpoints.update(simulation.endpoint, enabled=enabled))
    simulation.wait(minutes=5)
