"""SSRF protection: connections are made only to validated addresses."""

import pytest

from tests.support.net.sending import HOST, LOOPBACK, SHORT_TIMEOUT, request_to
from tests.support.net.servers import OK, Authority, answers, answers_once, black_holes, hangs
from webhooks_app.core.addresses.ssrf import Refused, Rules
from webhooks_app.net import guard
from webhooks_app.net.guard import ResolutionError, check_registration
from webhooks_app.net.request import NetOptions

OPTIONS = NetOptions(rules=Rules(allow_networks=LOOPBACK), dns_timeout=0.3)
URL = f"https://{HOST}/in"


class TestConnecting:
    def test_one_dns_lookup_per_connection(self, serve, transport_to, dns):
        server = serve(answers_once(OK))
        transport = transport_to(server)
        for _ in range(3):
            assert transport.post(request_to(server)).ok
        assert dns.asked == [HOST] * 3

    def test_reused_connection_needs_no_lookup(self, serve, transport_to, dns):
        server = serve(answers(OK))
        transport = transport_to(server)
        for _ in range(3):
            assert transport.post(request_to(server)).ok
        assert (dns.asked, server.connections) == ([HOST], 1)

    def test_rebinding_within_one_send(self, serve, transport_to, dns):
        """A second lookup would return another address, so it must not happen."""
        dns.answers[HOST] = [("127.0.0.1",), ("127.0.0.2",)]
        server = serve(answers_once(OK))
        other = serve(answers(OK), host="127.0.0.2", port=server.port)
        result = transport_to(server).post(request_to(server))
        assert (result.target_ip, other.connections, len(dns.asked)) == ("127.0.0.1", 0, 1)

    @pytest.mark.parametrize(
        "later", ["10.0.0.1", "169.254.169.254", "::ffff:10.0.0.1", "64:ff9b::a9fe:a9fe"]
    )
    def test_rebinding_between_sends(self, serve, transport_to, dns, later):
        dns.answers[HOST] = [("127.0.0.1",), (later,)]
        server = serve(answers_once(OK))
        transport = transport_to(server)
        assert transport.post(request_to(server)).ok
        result = transport.post(request_to(server))
        assert (result.error, result.target_ip, server.connections) == ("ssrf_blocked", None, 1)

    def test_rebinding_when_a_stale_connection_is_replaced(self, serve, transport_to, dns):
        def behave(connection):
            connection.read()
            connection.write(OK)
            connection.read()

        dns.answers[HOST] = [("127.0.0.1",), ("10.0.0.1",)]
        server = serve(behave)
        transport = transport_to(server)
        assert transport.post(request_to(server)).ok
        result = transport.post(request_to(server))
        assert (result.error, result.target_ip) == ("ssrf_blocked", None)

    def test_one_blocked_address_blocks_the_host(self, serve, transport_to, dns):
        dns.answers[HOST] = [("127.0.0.1", "10.0.0.1")]
        server = serve(answers(OK))
        result = transport_to(server).post(request_to(server))
        assert (result.error, result.detail, server.connections) == ("ssrf_blocked", "R8", 0)

    def test_ipv4_mapped_address_is_connected_as_ipv4(self, serve, transport_to, dns):
        dns.answers[HOST] = [("::ffff:127.0.0.1",)]
        server = serve(answers(OK))
        assert transport_to(server).post(request_to(server)).target_ip == "127.0.0.1"

    def test_ipv6(self, serve, transport_to, dns):
        dns.answers[HOST] = [("::1",)]
        server = serve(answers(OK), host="::1")
        result = transport_to(server).post(request_to(server))
        assert (result.error, result.target_ip) == ("", "::1")
        assert f"Host: {HOST}:{server.port}".encode() in server.requests[0][0]

    def test_unreachable_first_address_is_skipped(self, serve, transport_to, dns):
        dns.answers[HOST] = [("127.0.0.2", "127.0.0.1")]
        server = serve(answers(OK))
        assert transport_to(server).post(request_to(server)).target_ip == "127.0.0.1"

    def test_unresponsive_addresses_share_the_connect_timeout(self, transport_to, dns):
        addresses = [f"127.0.0.{n}" for n in range(2, 22)]
        dns.answers[HOST] = [tuple(addresses)]
        with black_holes(addresses) as port:
            result = transport_to(port).post(request_to(port, connect_timeout=0.3))
        assert (result.error, result.detail) == ("connect", "connect_timeout")
        assert 250 < result.duration_ms < 4_000

    @pytest.mark.slow
    def test_a_black_hole_leaves_time_for_the_next_address(self, serve, transport_to, dns):
        dns.answers[HOST] = [("127.0.0.2", "127.0.0.1")]
        server = serve(answers(OK))
        with black_holes(["127.0.0.2"], server.port):
            result = transport_to(server).post(request_to(server, connect_timeout=3))
        assert (result.error, result.target_ip) == ("", "127.0.0.1")

    @pytest.mark.slow
    def test_total_timeout_applies_to_connecting(self, transport_to, dns):
        dns.answers[HOST] = [("127.0.0.2",)]
        with black_holes(["127.0.0.2"]) as port:
            result = transport_to(port).post(request_to(port, total_timeout=SHORT_TIMEOUT))
        assert (result.error, result.duration_ms < 10_000) == ("connect", True)

    def test_loopback_is_blocked_unless_allowed(self, serve, transport_to):
        server = serve(answers(OK))
        rules = Rules(schemes=("http",), ports=(server.port,))
        result = transport_to(server, rules=rules).post(request_to(server))
        assert (result.error, result.detail, server.connections) == ("ssrf_blocked", "R8", 0)

    @pytest.mark.parametrize(
        ("url", "error", "rule"),
        [
            ("http://127.0.0.1/", "ssrf_blocked", "R5"),
            ("http://localhost/", "ssrf_blocked", "R6"),
            ("http://user@hooks.customer.com/", "invalid_url", "R3"),
            ("gopher://hooks.customer.com/", "invalid_url", "R1"),
            ("http://hooks.customer.com:6379/", "invalid_url", "R4"),
            ("http://bücher.de/", "invalid_url", "R2"),
            ("", "invalid_url", "R1"),
        ],
    )
    def test_urls_are_checked_again_at_send(self, serve, transport_to, dns, url, error, rule):
        server = serve(answers(OK))
        result = transport_to(server, 80).post(request_to(server, url=url))
        assert (result.error, result.detail, dns.asked) == (error, rule, [])


class TestLocalAddresses:
    def test_local_address_is_blocked(self, monkeypatch, dns):
        monkeypatch.setattr(guard, "is_local_address", {"93.184.216.34"}.__contains__)
        dns.answers[HOST] = [("8.8.8.8", "93.184.216.34")]
        with pytest.raises(Refused, match="R12"):
            guard.resolve_and_validate(HOST, OPTIONS, timeout=1)

    def test_local_address_can_be_allowed(self, monkeypatch):
        monkeypatch.setattr(guard, "is_local_address", lambda address: True)
        assert guard.resolve_and_validate(HOST, OPTIONS, timeout=1) == ["127.0.0.1"]

    def test_allowed_host_cannot_resolve_to_this_machine(self, monkeypatch, dns):
        options = NetOptions(rules=Rules(allow_hosts=(".internal",)), dns_timeout=0.3)
        dns.answers["billing.internal"] = [("10.1.2.3",)]
        assert guard.resolve_and_validate("billing.internal", options, timeout=1) == ["10.1.2.3"]
        monkeypatch.setattr(guard, "is_local_address", {"10.1.2.3"}.__contains__)
        with pytest.raises(Refused, match="R12"):
            guard.resolve_and_validate("billing.internal", options, timeout=1)

    @pytest.mark.parametrize("address", ["127.0.0.1", "127.5.5.5", "::1"])
    def test_local_address_is_detected(self, address):
        assert guard.is_local_address(address) == (address != "127.5.5.5")


class TestStaticHosts:
    HOSTS = (
        ("*.bench", ("127.0.0.1",)),
        ("*.eu.bench", ("127.0.0.2",)),
        ("Exact.bench", ("127.0.0.3",)),
        ("receiver", ("127.0.0.4",)),
        ("bad.bench", ("10.0.0.1",)),
    )

    @pytest.mark.parametrize(
        ("host", "addresses"),
        [
            ("a.bench", ("127.0.0.1",)),
            ("a.b.bench", ("127.0.0.1",)),
            ("a.eu.bench", ("127.0.0.2",)),
            ("exact.bench", ("127.0.0.3",)),
            ("receiver", ("127.0.0.4",)),
            ("bench", None),
            ("notbench", None),
        ],
    )
    def test_matching(self, host, addresses):
        assert guard.get_static_addresses(host, self.HOSTS) == addresses

    @pytest.mark.parametrize("name", ["a.bench", "receiver", "x.local"])
    def test_names_skip_dns_and_name_rules(self, serve, transport_to, dns, name):
        server = serve(answers(OK))
        hosts = (*self.HOSTS[:1], ("receiver", ("127.0.0.1",)), ("*.local", ("127.0.0.1",)))
        rules = Rules(("http",), (server.port,), allow_networks=LOOPBACK, deny_hosts=(name,))
        transport = transport_to(server, static_hosts=hosts, rules=rules)
        assert transport.post(request_to(server, url=f"http://{name}:{server.port}/")).ok
        assert dns.asked == []

    def test_address_rules_still_apply(self, serve, transport_to):
        server = serve(answers(OK))
        transport = transport_to(server, static_hosts=self.HOSTS)
        result = transport.post(request_to(server, url=f"http://bad.bench:{server.port}/"))
        assert (result.error, result.detail) == ("ssrf_blocked", "R8")

    def test_name_is_rejected_without_the_option(self, serve, transport_to):
        server = serve(answers(OK))
        result = transport_to(server).post(request_to(server, url=f"http://receiver:{server.port}/"))
        assert (result.error, result.detail) == ("ssrf_blocked", "R6")


class TestRegistration:
    def test_an_acceptable_url(self):
        assert check_registration(f"HTTPS://{HOST.upper()}/in", OPTIONS).url == URL

    @pytest.mark.parametrize(
        ("url", "rule"),
        [("https://localhost/", "R6"), ("http://hooks.customer.com/", "R1"), ("https://[::1]/", "R5")],
    )
    def test_a_bad_url_is_not_looked_up(self, dns, url, rule):
        with pytest.raises(Refused, match=rule):
            check_registration(url, OPTIONS)
        assert dns.asked == []

    def test_a_bad_address(self, dns):
        dns.answers[HOST] = [("192.168.1.1",)]
        with pytest.raises(Refused, match=r"R8: .*private"):
            check_registration(URL, OPTIONS)

    def test_a_name_without_address(self, dns):
        dns.answers[HOST] = [()]
        with pytest.raises(ResolutionError, match="no_address"):
            check_registration(URL, OPTIONS)

    def test_registration_opens_no_connection(self, serve, authority: Authority):
        server = serve(hangs)
        rules = Rules(ports=(server.port,), allow_networks=LOOPBACK)
        check_registration(f"https://{HOST}:{server.port}/", NetOptions(rules=rules))
        assert server.connections == 0
