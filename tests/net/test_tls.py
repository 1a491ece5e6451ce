"""Certificates and handshakes."""

import base64
import datetime
import os
import ssl
import subprocess
import time
import warnings
from contextlib import closing
from functools import partial
from types import SimpleNamespace

import pytest
import trustme
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import (
    Encoding,
    NoEncryption,
    PrivateFormat,
    load_pem_private_key,
)

from tests.support.net.sending import HOST, LOOPBACK, SHORT_TIMEOUT, only_curl, only_requests, request_to
from tests.support.net.servers import OK, Server, answers, answers_once, drips_tls_record, hangs
from webhooks_app.core.addresses.ssrf import Rules
from webhooks_app.exceptions import OutOfResources
from webhooks_app.net import curl, curl_options, tls
from webhooks_app.net.request import Certificates, NetOptions
from webhooks_app.net.transport import build_transport

PAST = datetime.datetime(2020, 1, 1, tzinfo=datetime.UTC)
FUTURE = datetime.datetime(2090, 1, 1, tzinfo=datetime.UTC)
DAY = datetime.timedelta(days=1)
REFUSED = {"client_certificate_refused"}


def https(server: Server | int, **changes):
    port = server if isinstance(server, int) else server.port
    return request_to(port, url=f"https://{HOST}:{port}/in", **changes)


def test_valid_certificate_and_connection_reuse(serve, transport_to, authority):
    server = serve(answers(OK), context=authority.context(HOST))
    transport = transport_to(server)
    for _ in range(3):
        assert transport.post(https(server)).ok
    assert (server.connections, server.server_names) == (1, [HOST])


@pytest.mark.parametrize(
    ("make", "detail"),
    [
        (lambda a: a.context(HOST, not_before=PAST, not_after=PAST + DAY), "expired"),
        (lambda a: a.context(HOST, not_before=FUTURE, not_after=FUTURE + DAY), "not_yet_valid"),
        (lambda a: a.context("elsewhere.customer.com"), "wrong_host"),
        (lambda a: a.context("127.0.0.1"), "wrong_host"),
        (lambda a: a.context(HOST, issuer=a.unknown), "unknown_ca"),
        (lambda a: a.self_signed(), "self_signed"),
    ],
    ids=["expired", "not yet valid", "wrong host", "address only", "unknown CA", "self-signed"],
)
def test_bad_certificates(serve, transport_to, authority, make, detail):
    server = serve(answers(OK), context=make(authority))
    result = transport_to(server).post(https(server))
    assert (result.error, result.detail, result.http_status) == ("tls", detail, None)
    assert server.requests == []


def test_certificate_for_clients_is_not_blamed_on_the_host_name(serve, transport_to, authority):
    """`trustme` issues only certificates that servers may use, so this one is built by hand."""
    key = ec.generate_private_key(ec.SECP256R1())
    issuer = x509.load_pem_x509_certificate(authority.trusted.cert_pem.bytes())
    issuer_key = load_pem_private_key(authority.trusted.private_key_pem.bytes(), None)
    certificate = (
        x509.CertificateBuilder(issuer.subject, x509.Name.from_rfc4514_string(f"CN={HOST}"), key.public_key())
        .serial_number(1)
        .not_valid_before(PAST)
        .not_valid_after(FUTURE)
        .add_extension(x509.SubjectAlternativeName([x509.DNSName(HOST)]), critical=False)
        .add_extension(
            x509.AuthorityKeyIdentifier.from_issuer_public_key(issuer.public_key()), critical=False
        )
        .add_extension(x509.ExtendedKeyUsage([x509.ExtendedKeyUsageOID.CLIENT_AUTH]), critical=False)
        .sign(issuer_key, SHA256())
    )
    key_pem = key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    trustme.LeafCert(key_pem, certificate.public_bytes(Encoding.PEM), []).configure_cert(context)
    server = serve(answers(OK), context=context)
    result = transport_to(server).post(https(server))
    assert (result.error, result.detail) == ("tls", "certificate_26")


def test_old_protocol(serve, transport_to, authority):
    context = authority.context(HOST)
    with warnings.catch_warnings(action="ignore", category=DeprecationWarning):
        context.minimum_version = ssl.TLSVersion.TLSv1
        context.maximum_version = ssl.TLSVersion.TLSv1_1
    context.set_ciphers("ALL:@SECLEVEL=0")
    server = serve(answers(OK), context=context)
    assert transport_to(server).post(https(server)).error == "tls"


def client_certificate(authority, **dates):
    """Return a client certificate in the form in which an endpoint owner uploads it."""
    certificate = authority.trusted.issue_cert("sender.example.com", **dates)
    own = b"".join(each.bytes() for each in certificate.cert_chain_pems)
    return Certificates(own=own.decode(), key=certificate.private_key_pem.bytes().decode())


@pytest.fixture
def strict(serve, authority):
    """A receiver that requires a client certificate."""
    context = authority.context(HOST)
    context.verify_mode = ssl.CERT_REQUIRED
    authority.trusted.configure_trust(context)
    return serve(answers(OK), context=context)


def test_a_client_certificate_is_presented(strict, transport_to, authority):
    transport, certificates = transport_to(strict), client_certificate(authority)
    assert transport.post(https(strict)).error in {"tls", "reset"}
    assert strict.requests == []
    for _ in range(2):
        assert transport.post(https(strict, certificates=certificates)).ok
    assert strict.connections == 2, "the second request used the connection again"
    assert not transport.post(https(strict)).ok, "somebody else's connection was used"


@pytest.mark.parametrize(
    ("make", "details"),
    [
        (lambda authority: None, {"client_certificate_required"}),
        (
            lambda authority: client_certificate(authority, not_before=PAST, not_after=PAST + DAY),
            {"client_certificate_expired"},
        ),
        (lambda authority: client_certificate(SimpleNamespace(trusted=authority.unknown)), REFUSED),
    ],
    ids=["none", "expired", "of an unknown authority"],
)
def test_client_certificate_rejection_is_classified(strict, transport_to, authority, make, details):
    result = transport_to(strict).post(https(strict, certificates=make(authority)))
    # The TLS alert may or may not arrive before the connection is reset.
    assert (result.error, result.detail) in {("reset", "reset"), *(("tls", each) for each in details)}


def test_custom_ca_is_trusted(serve, transport_to, authority):
    server = serve(answers(OK), context=authority.context(HOST, issuer=authority.unknown))
    known = Certificates(trusted=authority.unknown.cert_pem.bytes().decode())
    transport = transport_to(server)
    assert transport.post(https(server, certificates=known)).ok
    assert transport.post(https(server)).detail == "unknown_ca"
    other = Certificates(trusted=authority.trusted.cert_pem.bytes().decode())
    assert transport.post(https(server, certificates=other)).detail == "unknown_ca"


def test_custom_ca_replaces_a_certificate_directory(serve, transport_to, authority, tmp_path):
    named = ["openssl", "x509", "-hash", "-noout", "-in", str(authority.bundle)]
    name = subprocess.run(named, capture_output=True, text=True, check=True).stdout.strip()
    (tmp_path / f"{name}.0").write_bytes(authority.bundle.read_bytes())
    server = serve(answers(OK), context=authority.context(HOST))
    transport = transport_to(server, ca_bundle=str(tmp_path))
    assert transport.post(https(server)).ok
    other = Certificates(trusted=authority.unknown.cert_pem.bytes().decode())
    assert transport.post(https(server, certificates=other)).detail == "unknown_ca"


def test_plain_http_behind_https(serve, transport_to):
    def behave(connection):
        connection.socket.recv(65536)
        connection.write(b"HTTP/1.1 200 OK\r\n\r\n")
        connection.until_closed()

    server = serve(behave)
    assert transport_to(server).post(https(server)).error == "tls"


class TestSlowHandshake:
    @pytest.mark.slow
    def test_no_response(self, serve, transport_to):
        server = serve(hangs)
        result = transport_to(server).post(https(server, connect_timeout=SHORT_TIMEOUT))
        assert (result.error, result.detail) == ("tls", "tls_timeout")
        assert result.duration_ms < 10_000

    @pytest.mark.slow
    def test_one_byte_at_a_time(self, serve, transport_to):
        def behave(connection):
            for byte in b"\x16\x03\x03\x40\x00" + b"\x02" * 10_000:
                connection.write(bytes([byte]))
                connection.pause(0.02)

        server = serve(behave)
        result = transport_to(server).post(https(server, connect_timeout=SHORT_TIMEOUT))
        assert (result.error, result.detail) == ("tls", "tls_timeout")
        assert result.duration_ms < 10_000

    @pytest.mark.parametrize(("reset", "detail"), [(False, "closed"), (True, "reset")])
    def test_disconnect(self, serve, transport_to, reset, detail):
        def behave(connection):
            connection.socket.recv(65536)
            if reset:
                connection.reset()

        server = serve(behave)
        result = transport_to(server).post(https(server))
        assert (result.error, result.detail) == ("tls", detail)


# The key uses a custom curve, which takes 0.2 seconds of CPU time to decode.
SLOW_CERTIFICATE = base64.b64decode(
    "MIIB6TCCAdWgAwIBAgIBATAKBggqhkjOPQQDAjAMMQowCAYDVQQDDAFhMB4XDTI1MDEwMTAwMDAwMFoXDTM1MDEwMTAwMDAw"
    "MFowDDEKMAgGA1UEAwwBYTCCAYEwggEmBgcqhkjOPQIBMIIBGQIBATBeBgcqhkjOPQEBAlMdcAAAAAAAAAAAAAAAAAAAAAAA"
    "AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAATAGBAEBBAEF"
    "BFQCG7CecVRaE3odUAaNcjEE93ODwTRYp0jpuxe8o/LJv5xjFrlQ8kRVbyXiolqSEYcZx430j0/zHnjeWFdUh84erxmSKtm4"
    "pxTmGkQcEuDIsrrWQP0CUx1v////////////////////////////////////////////////////////////////////////"
    "////////////////////////////////////AgEBA1UAAhUDWvs2dbic3rPmCHDhXC/NgbXSS6zkMHvzJi8SBVRKUwjMPfq8"
    "CJNd3XJRKft8YojhpcxFeCGYpkFtF3UzbXHqzQVJo+gOlm4Sd4wXRaeaal+UMAoGCCqGSM49BAMCAwIAAA=="
)


def handshake_with(certificate: bytes):
    """Answer a ClientHello with a TLS 1.2 ServerHello and this certificate."""

    def message(kind: int, *parts: bytes) -> bytes:
        body = b"".join(parts)
        return bytes([kind]) + len(body).to_bytes(3, "big") + body

    hello = message(2, b"\x03\x03", bytes(32), b"\0", b"\xc0\x2f", b"\0", b"\0\x05\xff\x01\0\x01\0")
    listed = len(certificate).to_bytes(3, "big") + certificate
    messages = hello + message(11, len(listed).to_bytes(3, "big"), listed)

    def behave(connection):
        connection.socket.recv(65536)
        connection.write(b"\x16\x03\x03" + len(messages).to_bytes(2, "big") + messages)
        connection.until_closed()

    return behave


class TestHostileHandshakes:
    def test_expensive_handshake_temporarily_blocks_the_owner(
        self, serve, transport_to, authority, monkeypatch
    ):
        monkeypatch.setattr(tls, "MAX_HANDSHAKE_CPU_SECONDS", 0.025)
        slow = serve(handshake_with(SLOW_CERTIFICATE))
        good = serve(answers(OK), context=authority.context(HOST))
        transport = transport_to(slow, good)
        assert transport.post(https(slow, owner="tenant:a")).error == "tls"
        assert transport.post(https(good, owner="tenant:a")).detail == "handshake_too_costly"
        assert transport.post(https(good, owner="tenant:b")).ok

    @pytest.mark.slow
    def test_only_the_expensive_handshake_in_a_crowd_is_charged(self, serve, authority, dns, monkeypatch):
        monkeypatch.setattr(tls, "MAX_HANDSHAKE_CPU_SECONDS", 0.025)
        dns.answers[HOST] = [("127.0.0.1", "127.0.0.2")]
        slow = serve(handshake_with(SLOW_CERTIFICATE))
        good = serve(answers(OK), context=authority.context(HOST))
        good.listener.listen(256)
        rules = Rules(schemes=("https",), ports=(slow.port, good.port), allow_networks=LOOPBACK)
        results = {}

        def send(servers):
            for owner, server in servers.items():
                loop.start(https(server, owner=owner), partial(results.__setitem__, owner))
            loop.run(0)
            time.sleep(0.25)  # libcurl's timers for the second address expire.
            while loop.open:
                loop.run(1.0)

        with closing(curl.Loop(NetOptions(rules=rules, ca_bundle=str(authority.bundle)))) as loop:
            owners = [f"tenant:{number}" for number in range(200)]
            send(dict.fromkeys(owners, good) | {"tenant:100": slow})
            assert {results[owner].detail for owner in owners if owner != "tenant:100"} == {""}
            send({"tenant:100": slow})
        assert results["tenant:100"].detail == "handshake_too_costly"

    def test_endless_handshake_messages(self, serve, transport_to):
        def behave(connection):
            connection.socket.recv(65536)
            while True:
                connection.write(b"\x16\x03\x03\x40\0" + bytes(16_384))  # HelloRequests, which are skipped

        server = serve(behave)
        result = transport_to(server).post(https(server))
        assert result.error == "tls"
        assert result.detail in {"handshake_too_large", "handshake_too_costly"}
        assert result.duration_ms < 10_000

    @only_requests
    def test_session_tickets_count_toward_the_size_limit(self, serve, transport_to, authority):
        context = authority.context(HOST)
        context.num_tickets = 2_000
        server = serve(answers(OK), context=context)
        result = transport_to(server).post(https(server))
        assert (result.error, result.detail) == ("invalid_response", "too_large")


@only_requests
def test_response_in_a_thousand_records(serve, transport_to, authority):
    """The records can arrive in one read, and each of them costs CPU time."""

    def behave(connection):
        connection.read()
        for letter in b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\nX: " + b"a" * 3_000 + b"\r\n\r\n":
            connection.write(bytes([letter]))
        connection.until_closed()

    server = serve(behave, context=authority.context(HOST))
    result = transport_to(server).post(https(server))
    assert (result.error, result.detail) == ("invalid_response", "too_large")


@pytest.mark.slow
def test_slow_data_within_one_record(serve, transport_to, authority):
    server = serve(drips_tls_record(authority.context(HOST)))
    result = transport_to(server).post(https(server, total_timeout=SHORT_TIMEOUT))
    assert (result.error, result.detail) == ("timeout", "wait")
    assert result.duration_ms < 10_000


class TestBundle:
    def test_nothing_else_is_trusted(self, serve, transport_to, authority, tmp_path):
        other = tmp_path / "other.pem"
        authority.unknown.cert_pem.write_to_path(str(other))
        server = serve(answers(OK), context=authority.context(HOST))
        assert transport_to(server, ca_bundle=str(other)).post(https(server)).detail == "unknown_ca"
        assert transport_to(server, ca_bundle=None).post(https(server)).detail == "unknown_ca"

    def test_dhe_ciphers_are_disabled(self, authority):
        exchanges = {each["kea"] for each in tls.get_client_context(str(authority.bundle)).get_ciphers()}
        assert exchanges == {"kx-ecdhe", "kx-any"}

    def test_certificate_directory(self, tmp_path):
        assert tls.get_client_context(str(tmp_path)).verify_mode is ssl.CERT_REQUIRED

    def test_missing_bundle_fails_immediately(self, tmp_path):
        with pytest.raises(OutOfResources) as caught:
            build_transport(NetOptions(ca_bundle=str(tmp_path / "nothing.pem")))
        assert isinstance(caught.value.__cause__, FileNotFoundError)

    def test_bundle_is_not_needed_for_plain_http(self, tmp_path):
        build_transport(NetOptions(rules=Rules(schemes=("http",)), ca_bundle=str(tmp_path / "nothing.pem")))

    def test_bundle_is_loaded_once(self, authority):
        assert tls.get_client_context(str(authority.bundle)) is tls.get_client_context(str(authority.bundle))


@only_curl
class TestBundleCache:
    """The server's CA is replaced in the bundle, so a request succeeds only with the cached certificates."""

    @pytest.fixture
    def post(self, serve, transport_to, authority, bundle):
        # A new server cannot resume a TLS session, which would skip the verification.
        servers = [serve(answers_once(OK), context=authority.context(HOST)) for _ in range(2)]
        transport = transport_to(*servers, ca_bundle=str(bundle))
        return lambda: transport.post(https(servers.pop()))

    @pytest.fixture
    def bundle(self, authority, tmp_path):
        path = tmp_path / "bundle.pem"
        path.write_bytes(authority.trusted.cert_pem.bytes().ljust(4096))
        return path

    @pytest.fixture
    def change_bundle_secretly(self, authority, bundle):
        def change():
            status = bundle.stat()
            bundle.write_bytes(authority.unknown.cert_pem.bytes().ljust(4096))
            os.utime(bundle, ns=(status.st_atime_ns, status.st_mtime_ns))

        return change

    def test_bundle_is_not_read_again_after_a_quiet_period(self, post, change_bundle_secretly, monkeypatch):
        assert post().ok
        change_bundle_secretly()
        for module in ("curl", "transfer"):
            monkeypatch.setattr(f"webhooks_app.net.{module}.monotonic", lambda: time.monotonic() + 3_000)
        assert post().ok

    def test_changed_file_takes_effect_in_an_idle_loop(self, post, authority, bundle):
        assert post().ok
        bundle.write_bytes(authority.unknown.cert_pem.bytes())
        assert post().detail == "unknown_ca"

    @pytest.mark.slow
    def test_cache_expires_in_a_loop_that_is_never_idle(self, post, change_bundle_secretly, monkeypatch):
        monkeypatch.setattr(curl_options, "CA_CACHE_SECONDS", 1)
        assert post().ok
        change_bundle_secretly()
        time.sleep(1.1)
        assert post().detail == "unknown_ca"
