"""Fixtures that create the test hosts. Without the privileges for that, the tests are skipped."""

import itertools
import sys
from contextlib import ExitStack, closing

import pytest

from scripts.servers.processes import find_daemon
from tests.e2e.broker import Broker
from tests.e2e.conftest import make_stage
from tests.support.net.receiver import Receiver
from tests.support.net.servers import Authority

from .hosts import SUBNET, Host
from .servers import SERVER_ADDRESS, NetworkPostgres, NetworkRedis
from .site import HOST_NAME, HTTPS_PORT, ROUND_TRIP_SECONDS, Site
from .switch import Switch

__all__ = ["make_stage"]

# Each test has new addresses, so that it gets no packets of an earlier test's connections.
_subnet_numbers = itertools.cycle(range(1, 255))


@pytest.fixture(scope="session")
def server_host():
    if sys.platform != "linux" or find_daemon("ip") is None:
        pytest.skip("not run: test hosts need Linux and the ip command (package iproute2)")
    try:
        host = Host(SERVER_ADDRESS)
    except OSError as error:
        pytest.skip(f"not run: test hosts need root, /dev/net/tun and a writable /proc/sys ({error})")
    with closing(host):
        yield host


@pytest.fixture(scope="session")
def postgres(server_host):
    with server_host.entered():
        server = NetworkPostgres().start()
    with closing(server):
        yield server


@pytest.fixture
def on_server_host(server_host):
    with server_host.entered():
        yield


@pytest.fixture
def redis(on_server_host):
    with NetworkRedis() as server:
        yield server


@pytest.fixture
def site(server_host, postgres, redis, make_stage, tmp_path):
    """An installation whose receivers are 80 ms away. The test runs on the servers' host."""
    subnet = f"10.77.{next(_subnet_numbers)}"
    with ExitStack() as stack:
        hosts = [stack.enter_context(closing(Host(f"{subnet}.{number}"))) for number in (1, 2, 3)]
        *worker_hosts, receiver_host = hosts
        switch = stack.enter_context(closing(Switch([server_host, *hosts], ROUND_TRIP_SECONDS)))
        switch.distant.add(receiver_host.address)
        authority = Authority(tmp_path)
        with receiver_host.entered():
            receiver = Receiver()
        stage = make_stage(
            Broker(redis.url),
            postgres=postgres.url,
            receiver=receiver,
            ALLOW_NETWORKS=[SUBNET],
            CA_BUNDLE=str(authority.bundle),
            EXTRA_PORTS=[HTTPS_PORT],
            STATIC_HOSTS={HOST_NAME: [receiver_host.address]},
        )
        yield Site(stage, switch, worker_hosts, receiver_host, authority, stack)
        stage.close()
