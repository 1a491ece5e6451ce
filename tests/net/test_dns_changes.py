"""Repeated lookups of records that have a lifetime, change, or get no response for one address family."""

import os
import time
from collections.abc import Callable, Iterator
from unittest.mock import Mock

import pycares
import pytest

from scripts.servers.processes import wait_until
from tests.support.forking import run_in_child
from tests.support.net.names import AAAA, CODES, SILENT, A, NameServer, Records, name_server
from tests.support.net.sending import HOST, request_to
from tests.support.net.servers import OK, answers_once
from webhooks_app.core.addresses.ssrf import Rules
from webhooks_app.net import guard, resolver
from webhooks_app.net.guard import ResolutionError

TIMEOUT_SECONDS = 30.0
FIRST = Records(("127.0.0.1",), ttl=600)
SECOND = Records(("127.0.0.2",), ttl=600)


@pytest.fixture(autouse=True)
def dns() -> Iterator[NameServer]:
    """Override the fake resolver fixture."""
    with name_server() as server:
        yield server


@pytest.fixture
def pass_a_minute(monkeypatch) -> Callable[[], None]:
    """Advance the resolver's clock. The lifetimes of the records in c-ares's cache do not advance."""
    offset = 0.0
    reinit = pycares.Channel.reinit
    clearing_threads: set[str] = set()

    def list_threads() -> set[str]:
        return set(os.listdir("/proc/self/task"))

    def record_clearing_thread(channel: pycares.Channel) -> None:
        before = list_threads()
        reinit(channel)
        clearing_threads.update(list_threads() - before)

    def advance() -> None:
        nonlocal offset
        assert wait_until(lambda: not clearing_threads & list_threads(), seconds=TIMEOUT_SECONDS, every=0.001)
        offset += 60

    monkeypatch.setattr(pycares.Channel, "reinit", record_clearing_thread)
    monkeypatch.setattr(resolver, "monotonic", lambda: time.monotonic() + offset)
    return advance


def look_up(host: str = HOST) -> tuple[str, ...] | str:
    try:
        return guard.resolve(host, timeout=TIMEOUT_SECONDS)
    except ResolutionError as error:
        return error.detail


@pytest.mark.parametrize(
    ("before", "result"),
    [
        (Records(ttl=1), "not_found"),
        (Records(ttl=3_600, code=CODES["unknown"]), "not_found"),
        (FIRST, FIRST.addresses),
    ],
    ids=["no records", "no name", "old address"],
)
def test_first_lookup_after_a_minute_gets_the_current_records(dns, pass_a_minute, before, result):
    for _ in range(2):
        for records, expected in ((before, result), (before, result), (SECOND, SECOND.addresses)):
            dns.records[HOST, A] = records
            pass_a_minute()
            assert look_up() == expected


def test_added_ipv6_address_is_found(dns, pass_a_minute):
    assert look_up() == ("127.0.0.1",)
    dns.records[HOST, AAAA] = Records(("::1",))
    pass_a_minute()
    assert set(look_up()) == {"127.0.0.1", "::1"}


def test_changed_address_is_used_for_sending(dns, pass_a_minute, serve, transport_to):
    server = serve(answers_once(OK))
    serve(answers_once(OK), host="127.0.0.2", port=server.port)
    transport = transport_to(server)
    results = []
    for records in (Records(ttl=1), FIRST, SECOND):
        dns.records[HOST, A] = records
        pass_a_minute()
        result = transport.post(request_to(server))
        results.append(result.error or result.target_ip)
    assert results == ["dns", "127.0.0.1", "127.0.0.2"]


def test_open_query_finishes_and_its_late_response_expires(dns, pass_a_minute):
    dns.records[HOST, A] = SILENT
    lookup = resolver._resolver.get().start_lookup(HOST)
    pass_a_minute()
    assert look_up("other.example") == ("127.0.0.1",)
    dns.records[HOST, A] = FIRST
    assert lookup.result(TIMEOUT_SECONDS).addresses == FIRST.addresses
    dns.records[HOST, A] = SECOND
    for _ in range(3):
        pass_a_minute()
        assert look_up() == SECOND.addresses


def test_forked_process_notices_changes_without_accumulating_descriptors(dns, pass_a_minute):
    """If the parent has used pycares, pycares cannot destroy a channel in the child."""
    look_up()

    def count_descriptors() -> list[int]:
        counts = []
        for _ in range(8):
            pass_a_minute()
            look_up()
            counts.append(len(os.listdir("/proc/self/fd")))
        return counts

    dns.asked.clear()
    counts = run_in_child(count_descriptors)
    assert len(dns.asked) >= 8
    assert counts[-1] - counts[1] < 8  # A channel has four, and a query briefly has one.


def test_lookups_continue_if_no_thread_can_be_started(pass_a_minute, monkeypatch):
    look_up()
    monkeypatch.setattr(pycares.Channel, "reinit", Mock(side_effect=pycares.AresError))
    monkeypatch.setattr(pycares, "Channel", Mock(side_effect=pycares.AresError))
    pass_a_minute()
    assert look_up("other.example") == ("127.0.0.1",)


def test_repeated_lookups_send_no_queries(dns):
    look_up()
    look_up("other.example")  # The server has now read any query that was repeated because it was slow.
    dns.queries.clear()
    assert {look_up() for _ in range(20)} == {("127.0.0.1",)}
    assert HOST not in dict(dns.queries)


@pytest.mark.parametrize("ttl", [pytest.param(0, marks=pytest.mark.slow), 300])
def test_ignored_ipv6_queries_do_not_fail_requests(dns, serve, transport_to, ttl):
    dns.records[HOST, A] = Records(("127.0.0.1",), ttl=ttl)
    dns.records[HOST, AAAA] = SILENT
    server = serve(answers_once(OK))
    transport = transport_to(server, dns_timeout=3.0)  # All tries of a query take at least 4 seconds.
    assert [transport.post(request_to(server)).error for _ in range(3)] == ["", "", ""]


@pytest.mark.slow
def test_ipv6_queries_are_ignored_only_after_a_response(dns):
    dns.records[HOST, AAAA] = Records(("::1",), ttl=0)
    assert set(look_up()) == {"127.0.0.1", "::1"}
    dns.records[HOST, AAAA] = SILENT
    assert guard.resolve(HOST, timeout=3.0) == ("127.0.0.1",)


@pytest.mark.slow
def test_late_ipv6_address_is_validated(dns, serve, transport_to):
    dns.records[HOST, AAAA] = SILENT
    server = serve(answers_once(OK))
    transport = transport_to(server, dns_timeout=3.0)
    assert all(transport.post(request_to(server)).ok for _ in range(2))
    dns.records[HOST, AAAA] = Records(("fd00::1",))
    assert wait_until(lambda: "fd00::1" in look_up(), seconds=TIMEOUT_SECONDS)
    assert transport.post(request_to(server)).error == "ssrf_blocked"


@pytest.mark.slow
def test_host_without_ipv4_addresses_waits_for_ipv6(dns):
    dns.records[HOST, A] = Records(("127.0.0.1",), ttl=0)
    dns.records[HOST, AAAA] = Records(("::1",), ttl=0)
    look_up()
    dns.records[HOST, A] = Records()
    dns.records[HOST, AAAA] = SILENT
    with pytest.raises(ResolutionError, match="dns_timeout"):
        guard.resolve(HOST, timeout=0.6)
    dns.records[HOST, AAAA] = Records(("::1",))
    assert look_up() == ("::1",)


@pytest.mark.slow
def test_slow_lookup_does_not_end_with_only_the_ipv6_addresses(dns, pass_a_minute, serve, transport_to):
    """A resolver caches the families separately, so their TTLs differ. Nothing listens on IPv6."""
    dns.records[HOST, A] = Records(("127.0.0.1",), ttl=3)
    dns.records[HOST, AAAA] = Records(("::1",), ttl=200)
    look_up()
    dns.on_query = lambda: time.sleep(0.8)
    pass_a_minute()
    server = serve(answers_once(OK))
    assert transport_to(server, dns_timeout=TIMEOUT_SECONDS).post(request_to(server)).error == ""


@pytest.mark.slow
def test_slow_lookup_of_a_host_without_ipv4_ends_with_its_known_addresses(dns, pass_a_minute):
    dns.records[HOST, A] = Records()
    dns.records[HOST, AAAA] = Records(("::1",))
    look_up()
    fail_with(dns, SILENT)
    pass_a_minute()
    assert guard.resolve(HOST, timeout=3.0) == ("::1",)


def fail_with(dns: NameServer, records: Records) -> None:
    dns.records[HOST, A] = dns.records[HOST, AAAA] = records


@pytest.mark.parametrize("failure", ["broken", "refused"])
def test_address_is_used_until_its_ttl_ends_while_the_server_fails(dns, pass_a_minute, failure):
    dns.records[HOST, A] = Records(("127.0.0.1",), ttl=170)
    dns.records[HOST, AAAA] = Records(("::1",), ttl=110)
    look_up()
    fail_with(dns, Records(code=CODES[failure]))
    pass_a_minute()
    assert set(look_up()) == {"127.0.0.1", "::1"}
    pass_a_minute()
    assert look_up() == ("127.0.0.1",)
    pass_a_minute()
    assert look_up() in {"temporary", "failed"}


def test_removed_name_is_not_used_while_the_server_fails(dns, pass_a_minute):
    look_up()
    for failure, expected in (("unknown", "not_found"), ("broken", "temporary")):
        fail_with(dns, Records(code=CODES[failure]))
        pass_a_minute()
        assert look_up() == expected


@pytest.mark.slow
@pytest.mark.parametrize("failure", [SILENT, Records(code=CODES["broken"])], ids=["silent", "broken"])
@pytest.mark.parametrize(("address", "error"), [("127.0.0.1", ""), ("127.0.0.2", "ssrf_blocked")])
def test_known_address_is_validated_and_used(
    dns, pass_a_minute, serve, transport_to, failure, address, error
):
    dns.records[HOST, A] = Records((address,))
    look_up()
    fail_with(dns, failure)
    pass_a_minute()
    server = serve(answers_once(OK), host=address)
    rules = Rules(schemes=("http",), ports=(server.port,), allow_networks=("127.0.0.1/32",))
    transport = transport_to(server, rules=rules, dns_timeout=3.0)
    assert [transport.post(request_to(server)).error for _ in range(2)] == [error, error]


@pytest.mark.slow
def test_changed_record_takes_effect_with_a_slow_server(dns, pass_a_minute):
    look_up()
    dns.records[HOST, A] = SECOND
    dns.on_query = lambda: time.sleep(0.8)
    pass_a_minute()
    assert wait_until(lambda: look_up() == SECOND.addresses, seconds=TIMEOUT_SECONDS)
    pass_a_minute()
    assert look_up() == SECOND.addresses
