"""Broker URLs that list several hosts."""

from typing import Any

import pytest

from tests.support.actions.builders import tenant
from webhooks_app.actions.access.actor import operator
from webhooks_app.actions.endpoints.register import register_endpoint
from webhooks_app.actions.endpoints.update import update_endpoint
from webhooks_app.destinations.network import check_endpoint_url
from webhooks_app.exceptions import InvalidRequest
from webhooks_app.topics.subscriptions import create_subscription

pytestmark = pytest.mark.django_db

LOGIN = {"login": {"username": "shop", "password": "correct horse"}}


@pytest.fixture(autouse=True)
def _settings(settings: Any) -> None:
    settings.WEBHOOKS = {
        **settings.WEBHOOKS,
        "DEV_RECEIVERS": True,
        "DESTINATIONS": ["nats", "memory"],
        "TOPIC_SOURCES": ["nats"],
        "STATIC_HOSTS": {"blocked.localhost": ["127.0.0.9"]},
        "DENY_NETWORKS": ["127.0.0.9/32"],
    }


def test_each_host_has_its_own_port():
    target = check_endpoint_url("nats://A.localhost,b.localhost:4223,a.localhost:4222/orders,eu")
    assert [seed.url for seed in target.seeds] == [
        "nats://a.localhost:4222/orders,eu",
        "nats://b.localhost:4223/orders,eu",
    ]


@pytest.mark.parametrize(
    ("origin", "message"),
    [
        ("nats://a.localhost,blocked.localhost", r"\(blocked.localhost\)"),
        ("nats://a.localhost,b.internal", "reserved name"),
        ("nats://a.localhost,127.0.0.1", "not an IP address"),
        ("nats://a.localhost,b.localhost:0", "port must be a number"),
        ("nats://a.localhost,", "single commas"),
        ("nats://a.localhost, b.localhost", "no spaces"),
        ("nats://a.localhost,nats://b.localhost", "scheme once"),
        ("nats://" + ",".join(f"n{number}.localhost" for number in range(11)), "more than 10 hosts"),
        ("https://a.localhost,b.localhost", 'cannot contain ","'),
        ("memory://a.localhost,b.localhost", 'cannot contain ","'),
    ],
)
def test_invalid_host_list_is_rejected(origin: str, message: str):
    with pytest.raises(InvalidRequest, match=message):
        register_endpoint(tenant(), {"url": f"{origin}/orders", "events": ["*"]})


@pytest.mark.parametrize("hosts", ["a.localhost,b.localhost,c.localhost", "a.localhost,b.localhost:4223"])
def test_adding_a_host_requires_the_password(hosts: str):
    url = "nats://a.localhost,b.localhost/orders"
    endpoint = register_endpoint(tenant(), {"url": url, "events": ["*"], "authentication": LOGIN}).endpoint
    changes = {"url": f"nats://{hosts}/orders"}
    with pytest.raises(InvalidRequest, match="password"):
        update_endpoint(tenant(), endpoint, changes)
    assert (
        update_endpoint(tenant(), endpoint, {**changes, "authentication": LOGIN}).endpoint.url
        == changes["url"]
    )


@pytest.mark.parametrize("hosts", ["b.localhost,a.localhost", "b.localhost"])
def test_removing_or_reordering_hosts_keeps_the_password(hosts: str):
    url = "nats://a.localhost,b.localhost/orders"
    endpoint = register_endpoint(tenant(), {"url": url, "events": ["*"], "authentication": LOGIN}).endpoint
    updated = update_endpoint(tenant(), endpoint, {"url": f"nats://{hosts}/orders"}).endpoint
    assert updated.authentication == endpoint.authentication


def test_loop_through_any_shared_host_is_rejected():
    create_subscription(operator("command", "test"), url="nats://a.localhost:4222,b.localhost:4223/orders")
    with pytest.raises(InvalidRequest, match="loop"):
        register_endpoint(
            tenant(), {"url": "nats://c.localhost:4224,b.localhost:4223/orders", "events": ["*"]}
        )
