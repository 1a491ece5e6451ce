"""DNS lookups against a loopback server. A lookup that hangs does not delay others."""

import errno
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from time import monotonic
from types import SimpleNamespace
from unittest.mock import Mock

import pycares
import pytest

from tests.support.forking import run_in_child
from tests.support.net.names import NameServer, name_server
from webhooks_app.exceptions import OutOfResources
from webhooks_app.net import guard, resolver, sockets
from webhooks_app.net.guard import ResolutionError, check_registration
from webhooks_app.net.request import NetOptions

TIMEOUT_SECONDS = 30.0


@pytest.fixture(autouse=True)
def dns() -> Iterator[NameServer]:
    """Override the fake resolver fixture."""
    with name_server() as server:
        yield server


def look_up(host: str, timeout: float = TIMEOUT_SECONDS) -> tuple[str, ...]:
    return guard.resolve(host, timeout=timeout)


def test_names_are_absolute(dns):
    """Neither search domains nor the hosts file are used."""
    assert look_up("known") == ("127.0.0.1",)
    with pytest.raises(ResolutionError):
        look_up("unknown")
    assert set(dns.asked) == {"known", "unknown"}  # A query is repeated if its response is late.


def test_completed_lookups_are_removed():
    """A lookup's callbacks reference the request, including its secrets."""
    lookups = resolver.Resolver()
    assert lookups.start_lookup("known").result(TIMEOUT_SECONDS).addresses == ("127.0.0.1",)
    assert lookups._lookups.find("known") is None


def test_query_that_cannot_be_sent_does_not_block_later_lookups(monkeypatch):
    lookups = resolver.Resolver()
    with monkeypatch.context() as patch:
        patch.setattr(pycares.Channel, "getaddrinfo", Mock(side_effect=MemoryError))
        with pytest.raises(MemoryError):
            lookups.wait_for("known", TIMEOUT_SECONDS)
    assert lookups.wait_for("known", TIMEOUT_SECONDS) == ("127.0.0.1",)


@pytest.mark.slow
def test_queries_and_callbacks_do_not_deadlock():
    """The resolver's thread holds its own lock, which every new query also needs."""
    lookups = resolver.Resolver()
    with ThreadPoolExecutor(8) as pool:
        questions = pool.map(
            lambda number: lookups.start_lookup(f"n{number}").result(TIMEOUT_SECONDS), range(3_000)
        )
        assert {answer.failure for answer in questions} == {""}


def test_resolver_startup_failure_is_not_a_dns_error(monkeypatch):
    def refuse(**_):
        raise pycares.AresError("no more threads")

    monkeypatch.setattr(pycares, "Channel", refuse)
    with pytest.raises(OutOfResources):
        resolver.Resolver().wait_for("known", TIMEOUT_SECONDS)


def test_number_of_addresses_is_limited():
    """Validating and trying all of them would keep a worker busy on every attempt."""

    class Channel:
        def getaddrinfo(self, *_, callback, **__):
            nodes = [SimpleNamespace(addr=(b"192.0.2.1", 0), ttl=300) for _ in range(4_000)]
            callback(SimpleNamespace(nodes=nodes, cnames=[]), None)

    lookups = resolver.Resolver()
    lookups._channel = Channel()
    assert len(lookups.wait_for("many", TIMEOUT_SECONDS)) == 32


def test_descriptor_exhaustion_is_not_an_endpoint_failure(monkeypatch):
    def refuse(*_):
        raise OSError(errno.EMFILE, "too many open files")

    monkeypatch.setattr(sockets, "GuardedSocket", refuse)
    with pytest.raises(OutOfResources):
        sockets.open_connection(["127.0.0.1"], 443, until=monotonic() + TIMEOUT_SECONDS)
    with monkeypatch.context() as patch:
        patch.setattr(guard.socket, "socket", refuse)
        with pytest.raises(OutOfResources):
            guard.is_local_address("127.0.0.1")


def test_descriptor_exhaustion_is_not_a_dns_error(monkeypatch):
    """c-ares reports this as an unreachable DNS server."""

    class Channel:
        def getaddrinfo(self, *_, callback, **__):
            callback(None, pycares.errno.ARES_ECONNREFUSED)

    def refuse(*_):
        raise OSError(errno.EMFILE, "too many open files")

    lookups = resolver.Resolver()
    lookups._channel = Channel()
    with pytest.raises(ResolutionError):
        lookups.wait_for("known", TIMEOUT_SECONDS)
    with monkeypatch.context() as patch:
        patch.setattr(guard.socket, "socket", refuse)
        with pytest.raises(OutOfResources):
            lookups.wait_for("known", TIMEOUT_SECONDS)


@pytest.mark.parametrize(
    ("host", "detail"),
    [
        ("unknown.example", "not_found"),
        ("empty.example", "not_found"),
        ("broken.example", "temporary"),
        ("refused.example", "failed"),
        (f"{'a' * 64}.example", "failed"),
    ],
)
def test_failures(host, detail):
    with pytest.raises(ResolutionError) as caught:
        look_up(host)
    assert caught.value.detail == detail


def test_lookup_times_out():
    with pytest.raises(ResolutionError, match="dns_timeout"):
        check_registration("https://silent.customer.com/", NetOptions(dns_timeout=0.05))


def test_hanging_lookups_do_not_delay_others(dns):
    with ThreadPoolExecutor(100) as others:
        silent = [others.submit(look_up, f"silent-{n}.example") for n in range(100)]
        for n in range(20):
            assert look_up(f"known-{n}.example") == ("127.0.0.1",)
        assert not any(each.done() for each in silent)
        dns.responds_to_all = True


def test_concurrent_lookups_share_one_query(dns):
    with ThreadPoolExecutor(20) as others:
        waiting = [others.submit(look_up, "silent.example", 0.2) for _ in range(20)]
    assert {type(each.exception()) for each in waiting} == {ResolutionError}
    assert len(dns.asked) <= resolver.MAX_DNS_TRIES


def test_forked_process_has_its_own_resolver():
    """The parent's resolver thread does not exist in the child."""
    look_up("known.example")
    with ThreadPoolExecutor(1) as other:
        other.submit(look_up, "silent.example", 0.5)
        assert run_in_child(lambda: look_up("known-too.example")) == ("127.0.0.1",)
