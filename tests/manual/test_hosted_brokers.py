"""The manual's setting allows the ports of hosted Redis services, at no cost for each request."""

import pytest

from webhooks_app import conf, endpoints
from webhooks_app.core.addresses.ssrf import check_addresses
from webhooks_app.destinations.network import get_net_options, parse_stored_url
from webhooks_app.exceptions import InvalidRequest

pytestmark = pytest.mark.django_db

URLS = [
    "rediss://redis-17291.c17.us-east-1-4.ec2.redns.redis-cloud.com:17291/orders",
    "rediss://shop.westeurope.redis.azure.net:10000/orders",
    "rediss://shop.westeurope.redis.azure.net:8599/orders",
    "https://shop.westeurope.redis.azure.net:19999/hook",
]


@pytest.fixture(autouse=True)
def _hosts(settings):
    hosts = {name: ["93.184.216.34"] for name in ("*.redis-cloud.com", "*.azure.net")}
    settings.WEBHOOKS = {**settings.WEBHOOKS, "DESTINATIONS": ["redis"], "STATIC_HOSTS": hosts}


@pytest.mark.parametrize("url", URLS)
def test_example_allows_the_port(run_example, url):
    with pytest.raises(InvalidRequest, match="EXTRA_PORTS"):
        endpoints.create(url, ["*"], tenant="acme")
    run_example("howto/destinations/README.md", "EXTRA_PORTS")
    endpoints.create(url, ["*"], tenant="acme")
    for port in (22, 8600, 20000):
        assert parse_stored_url(f"{url.rpartition(':')[0]}:{port}/orders") is None


class CountedPort(int):
    uses = 0

    def __hash__(self):
        CountedPort.uses += 1
        return super().__hash__()

    def __eq__(self, other):
        CountedPort.uses += 1
        return super().__eq__(other)


def test_request_does_not_read_the_list_of_ports(settings):
    settings.WEBHOOKS = {**settings.WEBHOOKS, "EXTRA_PORTS": [CountedPort(n) for n in range(9_000, 19_000)]}
    assert isinstance(conf.current().EXTRA_PORTS[0], CountedPort)
    for _ in range(2):
        CountedPort.uses = 0
        assert parse_stored_url(URLS[0])
        assert check_addresses(["93.184.216.34"], get_net_options().rules)
    assert CountedPort.uses < 10
