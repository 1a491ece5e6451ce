"""A fault of the sending machine is never recorded as an attempt, with any transport or destination."""

import errno
import os
import resource
import socket
import tempfile
from contextlib import suppress

import pytest
import trustme

from tests.support.net.servers import Server, answers, reply
from webhooks_app.actions.access.actor import operator
from webhooks_app.actions.deliveries.attempt import send_test
from webhooks_app.actions.endpoints.register import register_endpoint
from webhooks_app.core.addresses.ssrf import Rules
from webhooks_app.destinations import https
from webhooks_app.exceptions import OutOfResources
from webhooks_app.models import Attempt
from webhooks_app.net import guard, sockets, tls
from webhooks_app.net.request import Certificates, NetOptions, Request
from webhooks_app.net.transport import build_transport

ACTOR = operator("system", "tests")
HOST = "receiver.test"
URLS = {
    "https": "https://{}/in",
    "rabbitmq": "amqps://{}/vhost?queue=orders",
    "redis": "rediss://{}/orders",
    "kafka": "kafka+tls://{}/orders",
    "nats": "nats+tls://{}/orders?tls_first=true",
    "sqs": "sqs://{}/123456789012/orders",
    "s3": "s3://{}/bucket/prefix",
}


@pytest.fixture
def authority():
    return trustme.CA()


@pytest.fixture
def bundle(authority, tmp_path):
    authority.cert_pem.write_to_path(tmp_path / "ca.pem")
    return tmp_path / "ca.pem"


@pytest.fixture
def server(authority):
    context = tls.ssl.SSLContext(tls.ssl.PROTOCOL_TLS_SERVER)
    authority.issue_cert(HOST).configure_cert(context)
    server = Server(answers(reply()), context=context)
    yield server
    server.close()


@pytest.fixture
def certificate(authority):
    issued = authority.issue_cert("sender.test")
    return Certificates(issued.cert_chain_pems[0].bytes().decode(), issued.private_key_pem.bytes().decode())


@pytest.fixture
def register(db, settings, server, bundle, certificate):
    def create(kind, transport="requests"):
        settings.WEBHOOKS = {
            **settings.WEBHOOKS,
            "DESTINATIONS": [name for name in URLS if name != "https"],
            "DEV_RECEIVERS": True,
            "STATIC_HOSTS": {HOST: ["127.0.0.1"]},
            "CA_BUNDLE": str(bundle),
            "TRANSPORT": transport,
        }
        authentication = {"client_certificate": {"certificate": certificate.own, "key": certificate.key}}
        if kind != "https":
            authentication["login"] = {"username": "shop", "password": "hush"}
        url = URLS[kind].format(f"{HOST}:{server.port}")
        return register_endpoint(
            ACTOR, {"url": url, "events": ["*"], "platform": True, "authentication": authentication}
        ).endpoint

    return create


def fail_connections(monkeypatch, number):
    def connect(*_):
        raise OSError(number, os.strerror(number))

    monkeypatch.setattr(sockets.GuardedSocket, "connect", connect)


FAULTS = {
    "no temporary folder": lambda patch, bundle: patch.setattr(
        tempfile, "tempdir", str(bundle.parent / "gone")
    ),
    "deleted CA bundle": lambda patch, bundle: bundle.unlink(),
    "truncated CA bundle": lambda patch, bundle: bundle.write_text(""),
    "no buffers": lambda patch, bundle: fail_connections(patch, errno.ENOBUFS),
    "no local ports": lambda patch, bundle: fail_connections(patch, errno.EADDRNOTAVAIL),
}


@pytest.mark.slow
@pytest.mark.parametrize("kind", URLS)
@pytest.mark.parametrize("fault", FAULTS)
def test_local_fault_is_raised_instead_of_recorded(register, kind, fault, bundle, monkeypatch):
    endpoint = register(kind)
    https.transport()
    FAULTS[fault](monkeypatch, bundle)
    with pytest.raises(OutOfResources):
        pytest.fail(str(vars(send_test(ACTOR, endpoint))))
    assert not Attempt.objects.exists()


@pytest.mark.parametrize("fault", ["deleted CA bundle", "truncated CA bundle"])
def test_unreadable_bundle_is_not_recorded_with_libcurl(register, fault, bundle, monkeypatch):
    endpoint = register("https", "curl")
    https.transport()
    FAULTS[fault](monkeypatch, bundle)
    with pytest.raises(OutOfResources):
        pytest.fail(str(vars(send_test(ACTOR, endpoint))))


def post_with_free_descriptors(transport, request, count):
    """Send a request from a child process that can open only `count` more files. Return the outcome."""
    reader, writer = os.pipe()
    if not (child := os.fork()):
        try:
            tls.get_client_context.cache_clear()
            resource.setrlimit(resource.RLIMIT_NOFILE, (1_000, 1_000))
            descriptors = []
            with suppress(OSError):
                while True:
                    descriptors.append(os.dup(writer))
            for descriptor in descriptors[:count]:
                os.close(descriptor)
            os.write(writer, (transport.post(request).error or "sent").encode())
        except Exception as error:
            os.write(writer, type(error).__name__.encode())
        finally:
            os._exit(0)
    os.close(writer)
    os.waitpid(child, 0)
    with os.fdopen(reader) as file:
        return file.read()


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore:This process.*fork:DeprecationWarning")
@pytest.mark.parametrize("name", ["requests", "curl"])
def test_request_is_sent_or_not_attempted_with_any_number_of_descriptors(name, server, bundle, certificate):
    rules = Rules(ports=(server.port,), allow_networks=("127.0.0.0/8",))
    hosts = ((HOST, ("127.0.0.1",)),)
    transport = build_transport(
        NetOptions(rules=rules, static_hosts=hosts, ca_bundle=str(bundle), transport=name)
    )
    request = Request(
        url=f"https://{HOST}:{server.port}/",
        headers=(),
        body=b"{}",
        connect_timeout=30,
        total_timeout=30,
        reply_bytes=0,
        certificates=certificate,
    )
    outcomes = [post_with_free_descriptors(transport, request, count) for count in range(12)]
    assert set(outcomes) == {"OutOfResources", "sent"}, outcomes


def test_machine_without_ipv6_is_not_out_of_resources(monkeypatch):
    """A host that also has an IPv6 address would otherwise never be attempted."""

    def open_socket(*_):
        raise OSError(errno.EAFNOSUPPORT, "Address family not supported by protocol")

    monkeypatch.setattr(socket, "socket", open_socket)
    assert guard.is_local_address("::1") is False
