"""nats-py on a guarded connection: TLS, proxies, forks, advertised nodes and response limits."""

import asyncio
import json
import socket
from collections.abc import Iterator
from contextlib import closing
from typing import Any

import pytest
import trustme

from scripts.services import Nats, Server
from tests.support.brokers import reading
from tests.support.brokers.conformance import Conformance, Tunnel, dripping, errors, event, send
from tests.support.brokers.nats import administrator
from tests.support.forking import run_in_child
from tests.support.net.relaying import relay
from tests.support.net.servers import Server as ProxyServer
from tests.support.plugins.servers import private, requires
from webhooks_app.destinations.config import Login
from webhooks_app.destinations.network import check_endpoint_url
from webhooks_app.exceptions import InvalidRequest
from webhooks_app.net.request import Certificates
from webhooks_app.topics.subscriptions import create_subscription

pytestmark = requires("nats-server")

ADMIN = Login("admin", "admin")
USERS = """
authorization { users: [
  { user: admin, password: admin }
  { user: private, password: hunter2, permissions: { publish: ">", subscribe: "replies.>" } }
] }
"""
endpoint = Conformance().config


@pytest.fixture(autouse=True)
def _settings(settings: Any) -> None:
    enabled = {"DEV_RECEIVERS": True, "DESTINATIONS": ["nats"], "TOPIC_SOURCES": ["nats"]}
    settings.WEBHOOKS = {**settings.WEBHOOKS, **enabled}


@pytest.fixture
def server() -> Iterator[Server]:
    for server in private(lambda: Nats(USERS)):
        with administrator(server) as ask:
            ask("STREAM.CREATE.orders", {"name": "orders", "subjects": ["orders"]})
        yield server


@pytest.fixture
def url(server: Server) -> str:
    return f"nats://localhost:{server.port}/orders"


def test_mutual_tls_through_a_proxy_survives_a_fork(server: Nats, url: str, settings: Any):
    authority = trustme.CA()
    authority.cert_pem.write_to_path(server.folder / "ca.pem")
    authority.issue_cert("localhost").private_key_and_cert_chain_pem.write_to_path(server.folder / "tls.pem")
    server.configuration += "tls { cert_file: tls.pem, key_file: tls.pem, ca_file: ca.pem, verify: true }"
    server.restart()
    client, trusted = authority.issue_cert("shop.example.com"), authority.cert_pem.bytes().decode()
    certificates = Certificates(
        trusted=trusted,
        own=client.cert_chain_pems[0].bytes().decode(),
        key=client.private_key_pem.bytes().decode(),
    )
    url = url.replace("nats:", "nats+tls:")
    anonymous = endpoint(url, login=ADMIN, certificates=Certificates(trusted=trusted))
    assert errors(send(anonymous, [event(0)])) == ["tls"]
    with closing(ProxyServer(relay)) as proxy:
        settings.WEBHOOKS = {**settings.WEBHOOKS, "PROXY_URL": f"http://127.0.0.1:{proxy.port}"}
        config = endpoint(url, login=ADMIN, certificates=certificates)
        assert errors(send(config, [event(number, size=15_000) for number in range(200)])) == [""] * 200
        assert run_in_child(lambda: errors(send(config, [event(200)]))) == [""]
        (sent,) = send(config, [event(201)])
        server.kill()
    assert json.loads(sent.result.body)["sequence"] == 202
    tunnels = [head.split()[1].decode() for head, _ in proxy.requests if head.startswith(b"CONNECT")]
    assert len(tunnels) >= 2
    assert set(tunnels) == {f"127.0.0.1:{server.port}"}


@pytest.mark.django_db(transaction=True)
def test_tls_first_for_sending_and_reading(server: Server):
    with closing(Tunnel(server.port)) as tunnel:
        url = f"nats+tls://localhost:{tunnel.port}/orders?tls_first=true"
        config = endpoint(url, login=ADMIN, certificates=tunnel.trust)
        assert errors(send(config, [event(1, size=100_000)])) == [""]
        login = {"username": "admin", "password": "admin"}
        authentication = {"login": login, "ca_certificates": tunnel.trust.trusted}
        subscription = create_subscription(
            reading.OPERATOR, url=url, start="earliest", authentication=authentication
        )
        with reading.worker():
            # The message is not a complete CloudEvent, so it is read and then rejected.
            reading.until(
                lambda: subscription.refresh_from_db() or subscription.refused or subscription.error
            )
    assert (subscription.refused, subscription.error) == (1, "")


def test_credentials_are_not_sent_if_the_server_offers_no_tls(url: str):
    (sent,) = send(endpoint(url.replace("nats:", "nats+tls:"), login=ADMIN), [event(1)])
    assert (sent.result.error, sent.result.detail) == ("tls", "not_offered")


def test_inbox_prefix(url: str):
    login = Login("private", "hunter2")
    assert errors(send(endpoint(url, login=login), [event(1)])) == ["unauthorized"]
    (sent,) = send(endpoint(f"{url}?inbox_prefix=replies", login=login), [event(1)])
    assert json.loads(sent.result.body)["sequence"] == 1


@pytest.mark.parametrize("query", ["tls_first=yes", "inbox_prefix=", "inbox_prefix=a.*"])
def test_invalid_option_is_rejected(query: str):
    with pytest.raises(InvalidRequest, match=query.partition("=")[0]):
        check_endpoint_url(f"nats+tls://localhost/orders?{query}")


def test_headers_count_toward_the_maximum_payload(url: str):
    batch = [event(1, size=1_048_576 - 100), event(2)]
    assert errors(send(endpoint(url, login=ADMIN), batch)) == ["payload_too_large", ""]


def test_sending_from_a_thread_that_runs_an_event_loop(url: str):
    async def main() -> list[str]:
        await asyncio.sleep(0)
        return errors(send(endpoint(url, login=ADMIN), [event(1)]))

    assert asyncio.run(main()) == [""]


def test_nodes_that_are_advertised_before_tls_are_ignored():
    with socket.create_server(("127.0.0.1", 0)) as forged:
        info = {"connect_urls": [f"127.0.0.1:{forged.getsockname()[1]}"]}
        with dripping(f"INFO {json.dumps(info)}\r\n".encode()) as port:
            config = endpoint(f"nats+tls://localhost:{port}/orders", login=ADMIN)
            assert errors(send(config, [event(1)]) + send(config, [event(1)])) == ["tls", "tls"]
        forged.setblocking(False)
        with pytest.raises(BlockingIOError):
            forged.accept()


def test_denied_advertised_node_is_skipped(server: Server, settings: Any):
    settings.WEBHOOKS = {**settings.WEBHOOKS, "DENY_NETWORKS": ["127.0.0.2/32"]}
    with socket.create_server(("127.0.0.2", 0)) as denied:
        info = {"connect_urls": [f"127.0.0.2:{denied.getsockname()[1]}", f"127.0.0.1:{server.port}"]}
        with dripping(f"INFO {json.dumps(info)}\r\nPONG\r\nnonsense\r\n".encode()) as port:
            config = endpoint(f"nats://localhost:{port}/orders", login=ADMIN)
            assert errors(send(config, [event(1)]) + send(config, [event(1)])) == ["invalid_response", ""]
        denied.setblocking(False)
        with pytest.raises(BlockingIOError):
            denied.accept()


@pytest.mark.parametrize(
    ("response", "detail"),
    [
        pytest.param(b"MSG a 1 999999999\r\n" + b"x" * 3_000_000, "too_large", id="huge message"),
        pytest.param(b"x" * 100_000, "protocol", id="endless line"),
        pytest.param(b"INFO" + b" " * 60_000, "protocol", id="padded line"),
        pytest.param(b"INFO {confidential\r\n", "protocol", id="invalid JSON"),
    ],
)
def test_invalid_response_after_the_login(response: bytes, detail: str, caplog: Any):
    with dripping(b"INFO {}\r\nPONG\r\n" + response) as port:
        (sent,) = send(endpoint(f"nats://localhost:{port}/orders"), [event(1)])
    assert (sent.result.error, sent.result.detail) == ("invalid_response", detail)
    assert {record.name for record in caplog.records} <= {"webhooks_app.destinations", "asyncio"}
    assert "confidential" not in caplog.text


@pytest.mark.django_db(transaction=True)
@pytest.mark.parametrize(
    "headers", [b"NATS/1.0", b"NATS/1.0 \xff\r\n\r\n", b"NATS/1.0\r\nStatus: 503\r\n\r\n"]
)
def test_unusual_header_block_does_not_block_the_stream(server: Server, url: str, headers: bytes):
    body = b'{"n":7}'
    with socket.create_connection(("127.0.0.1", server.port)) as producer:
        producer.sendall(b'CONNECT {"headers": true, "user": "admin", "pass": "admin"}\r\n')
        producer.sendall(b"HPUB orders %d %d\r\n%b\r\n" % (len(headers), len(headers + body), headers + body))
        login = {"login": {"username": "admin", "password": "admin"}}
        create_subscription(
            reading.OPERATOR, url=url, start="earliest", event_type="a.b", authentication=login
        )
        with reading.worker():
            reading.until(reading.written)
    assert reading.written() == [7]
