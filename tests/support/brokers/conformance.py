"""Conformance tests that every broker destination must pass against a real server.

Each destination has a subclass that starts the server, creates a queue and reads it with a separate client.
"""

import json
import selectors
import socket
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass, field, replace
from itertools import count
from typing import Any, ClassVar
from urllib.parse import quote

import pytest
import trustme

from scripts.services import Server
from tests.support.forking import run_in_child
from tests.support.plugins.servers import private
from tests.support.timeouts import TIMEOUT_SECONDS
from webhooks_app.core.formats import Content
from webhooks_app.core.retries.policies import STANDARD
from webhooks_app.core.signing import SigningKey
from webhooks_app.core.signing.keys import Secret
from webhooks_app.destinations import batches
from webhooks_app.destinations.base import Message, SentRequest, run_steps
from webhooks_app.destinations.config import EndpointConfig, Key, Login
from webhooks_app.net.request import Certificates

STRUCTURED = "application/cloudevents+json"
SUBJECT = "Bücher/100 %"
# The batch timeout, and the allowance for a busy machine, in seconds.
LIMIT, GRACE = 2.0, 4.0
# Connections are pooled by endpoint, so each configuration gets a new ID.
_numbers = count()


@dataclass
class Found:
    """A stored record, as read by a separate client."""

    body: bytes
    media_type: str = ""
    attributes: dict[str, str] = field(default_factory=dict)
    headers: dict[str, str] = field(default_factory=dict)
    key: str = ""


def event(number: int, *, key: str = "", size: int = 0) -> Message:
    """Return a structured CloudEvent."""
    body = json.dumps({"id": f"evt_{number}", "data": {"n": number, "pad": "x" * size}}).encode()
    return _message(number, Content(body, STRUCTURED), key)


def punctuated_event() -> Message:
    """Return an event whose type contains every punctuation character that types allow."""
    return replace(event(1), event_type="shop:orders/partly-paid.v_1")


def bare_event(number: int) -> Message:
    """Return a binary-mode CloudEvent."""
    attributes = {"specversion": "1.0", "id": f"evt_{number}", "subject": SUBJECT}
    headers = tuple((f"ce-{name}", quote(value)) for name, value in attributes.items())
    return _message(number, Content(b'{"n":1}', "application/json", headers), "")


def _message(number: int, content: Content, key: str) -> Message:
    return Message(f"evt_{number}", "order.paid", content, f"att_{number}", 1, int(time.time()), key=key)


def send(config: EndpointConfig, messages: Sequence[Message]) -> list[SentRequest]:
    """Send a batch as a worker does."""
    return run_steps(batches.exchange(config, messages), lambda _: pytest.fail("that is no HTTP request"))


def errors(sent: Sequence[SentRequest | None]) -> list[str]:
    return [each.result.error if each else "not sent" for each in sent]


class Conformance:
    """The shared tests. `server` is class-scoped, so a test that kills it must restart it."""

    kind: ClassVar[str]
    # Whether messages can carry attributes and signatures in headers.
    has_headers: ClassVar[bool] = True
    # An event size in bytes that the server rejects, or None if it has no practical limit.
    too_large: ClassVar[int | None] = None

    @classmethod
    def start(cls) -> Server:
        """Return a server, not yet started."""
        raise NotImplementedError

    def login(self) -> Login:
        """Return credentials with write access."""
        return Login()

    def make(self, server: Server, name: str) -> str:
        """Create a queue, topic or stream, and return its endpoint URL."""
        raise NotImplementedError

    def read(self, server: Server, name: str) -> list[Found]:
        """Return all stored records, oldest first."""
        raise NotImplementedError

    def get_misconfigurations(self, server: Server) -> dict[str, tuple[str, Login, str]]:
        """Return invalid URLs and logins with their expected error codes, keyed by description."""
        raise NotImplementedError

    @pytest.fixture(scope="class")
    @classmethod
    def server(cls) -> Iterator[Server]:
        yield from private(cls.start)

    @pytest.fixture(autouse=True)
    def _settings(self, settings: Any) -> None:
        chosen = {"DEV_RECEIVERS": True, "DESTINATIONS": [self.kind]}
        settings.WEBHOOKS = {**settings.WEBHOOKS, **chosen}

    def config(self, url: str, **values: Any) -> EndpointConfig:
        """Return an endpoint configuration."""
        policy = replace(STANDARD, connect_timeout=LIMIT, total_timeout=values.pop("seconds", 30.0))
        key = Key(SigningKey(("v1",), Secret(b"k" * 32)), float("inf"))
        given = {"login": self.login(), **values}
        return EndpointConfig(f"whk_{next(_numbers)}", 1, url, "POST", policy, (key,), (), **given)

    def test_a_batch_arrives_in_order_with_receipts(self, server: Server):
        config = self.config(self.make(server, "orders"))
        one = send(config, [event(0)])
        many = send(config, [event(number, key="a") for number in range(1, 150)])
        assert set(errors(one + many)) == {""}, errors(one + many)[:3]
        assert all(json.loads(each.result.body) is not None for each in one + many)
        found = self.read(server, "orders")
        assert [each.body for each in found] == [event(number).content.body for number in range(150)]
        if self.has_headers:
            assert found[0].media_type == STRUCTURED
            assert found[0].headers["webhook-signature"] == one[0].signature

    def test_event_type_with_punctuation_is_accepted(self, server: Server):
        assert errors(send(self.config(self.make(server, "punctuation")), [punctuated_event()])) == [""]

    def test_binary_mode_preserves_attributes(self, server: Server):
        if not self.has_headers:
            pytest.skip("the system has no headers")
        config = self.config(self.make(server, "bare"))
        assert errors(send(config, [bare_event(1)])) == [""]
        (found,) = self.read(server, "bare")
        assert (found.body, found.media_type) == (b'{"n":1}', "application/json")
        assert found.attributes == {"specversion": "1.0", "id": "evt_1", "subject": SUBJECT}

    def test_oversized_event_does_not_fail_the_others(self, server: Server):
        if self.too_large is None:
            pytest.skip("the server takes events of any size")
        config = self.config(self.make(server, "large"))
        batch = [event(number, size=self.too_large if number == 4 else 0) for number in range(100)]
        assert errors(send(config, batch)) == [""] * 4 + ["payload_too_large"] + [""] * 95
        bodies = {each.body for each in self.read(server, "large")}
        assert bodies == {each.content.body for each in batch if each is not batch[4]}
        assert errors(send(config, [event(100)])) == [""], "and the next batch goes on"

    def test_misconfigurations_have_specific_error_codes(self, server: Server):
        expected, found = {}, {}
        for what, (url, login, code) in self.get_misconfigurations(server).items():
            (sent,) = send(self.config(url, login=login), [event(1)])
            expected[what], found[what] = code, sent.result.error
            assert login.password not in repr(sent) or not login.password
        assert found == expected

    def test_frozen_server_times_out(self, server: Server):
        url = self.make(server, "frozen")
        config = self.config(url)
        assert errors(send(config, [event(1)])) == [""]
        config = replace(config, policy=replace(config.policy, total_timeout=LIMIT))
        # 20 MB exceeds the socket buffers.
        batch = [event(number, size=200_000) for number in range(100, 200)]
        server.freeze()
        try:
            # First on a reused connection, then on a new one.
            for known in (config, replace(config, revision=2)):
                started = time.monotonic()
                found = errors(send(known, batch))
                assert set(found) - {"not sent"} in ({"timeout"}, {"connect"})
                assert found[-1] == "not sent", "what has no time left uses no attempt"
                assert time.monotonic() - started < LIMIT + GRACE
        finally:
            server.thaw()
        assert errors(send(self.config(url), [event(4)])) == [""]

    def test_slowly_responding_server_times_out(self, server: Server):
        url, port = self.make(server, "drip"), server.port
        with dripping() as other:
            config = self.config(url.replace(f":{port}", f":{other}"), seconds=LIMIT)
            started = time.monotonic()
            assert errors(send(config, [event(1)])) != [""]
            assert time.monotonic() - started < LIMIT + GRACE

    def test_after_a_crash_the_next_batch_works(self, server: Server):
        """This includes an idle endpoint whose pooled connection was closed by the crash."""
        url = self.make(server, "killed")
        busy, idle = self.config(url), self.config(url)
        assert errors(send(busy, [event(0)]) + send(idle, [event(1)])) == ["", ""]
        server.kill()
        assert set(errors(send(busy, [event(2), event(3)]))) <= {"connect", "reset", "timeout"}
        server.start()
        url = self.make(server, "killed")
        for config in (busy, idle):
            assert errors(send(replace(config, url=url), [event(4)])) == [""]

    def test_threads_and_forks_do_not_share_connections(self, server: Server):
        config = self.config(self.make(server, "threads"))
        assert errors(send(config, [event(0)])) == [""]
        found: dict[int, list[str]] = {}

        def run(index: int) -> None:
            found[index] = errors(send(config, [event(100 * index + each) for each in range(20)]))

        threads = [threading.Thread(target=run, args=[index]) for index in range(1, 5)]
        for thread in threads:
            thread.start()
        in_child = run_in_child(lambda: errors(send(config, [event(900)])))
        for thread in threads:
            thread.join(TIMEOUT_SECONDS)
        assert in_child == [""]
        assert found == {index: [""] * 20 for index in range(1, 5)}
        assert len(self.read(server, "threads")) == 82

    def test_no_connection_to_a_forbidden_address(self, server: Server, settings: Any):
        url = self.make(server, "forbidden")
        settings.WEBHOOKS = {
            **settings.WEBHOOKS,
            "DEV_RECEIVERS": True,
            "STATIC_HOSTS": {"broker.example.com": ["10.1.2.3"]},
        }
        config = self.config(url.replace("localhost", "broker.example.com"))
        (sent,) = send(config, [event(1)])
        assert (sent.result.error, sent.result.target_ip) == ("ssrf_blocked", None)


@contextmanager
def dripping(expected: bytes = b"\x01") -> Iterator[int]:
    """Run a server that sends data endlessly, by default one byte at a time, and yield its port."""
    stopped = threading.Event()

    def serve(listener: socket.socket) -> None:
        while not stopped.is_set():
            try:
                connection, _ = listener.accept()
            except OSError:
                return
            threading.Thread(target=drip, args=[connection], daemon=True).start()

    def drip(connection: socket.socket) -> None:
        with closing(connection):
            while not stopped.wait(0.1):
                try:
                    connection.sendall(expected)
                except OSError:
                    return

    with closing(socket.create_server(("127.0.0.1", 0))) as listener:
        threading.Thread(target=serve, args=[listener], daemon=True).start()
        try:
            yield listener.getsockname()[1]
        finally:
            stopped.set()
            listener.shutdown(socket.SHUT_RDWR)


class Tunnel:
    """A TLS-terminating proxy with a certificate for `localhost` or another name."""

    def __init__(self, port: int, *, name: str = "localhost") -> None:
        self.authority = trustme.CA()
        self._context = _server_context(self.authority, name)
        self._target = port
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.port = self._listener.getsockname()[1]
        threading.Thread(target=self._serve, daemon=True).start()

    @property
    def trust(self) -> Certificates:
        """The CA certificate that the endpoint must trust."""
        return Certificates(trusted=self.authority.cert_pem.bytes().decode())

    def close(self) -> None:
        """Stop accepting connections."""
        self._listener.shutdown(socket.SHUT_RDWR)
        self._listener.close()

    def _serve(self) -> None:
        while True:
            try:
                plain, _ = self._listener.accept()
            except OSError:
                return
            threading.Thread(target=self._relay, args=[plain], daemon=True).start()

    def _relay(self, plain: socket.socket) -> None:
        """Copy both directions in one thread, because a TLS connection is not thread-safe."""
        with (
            suppress(OSError),
            plain,
            self._context.wrap_socket(plain, server_side=True) as client,
            socket.create_connection(("127.0.0.1", self._target)) as server,
            selectors.PollSelector() as selector,
        ):
            selector.register(client, selectors.EVENT_READ, (client, server))
            selector.register(server, selectors.EVENT_READ, (server, client))
            while True:
                for key, _ in selector.select():
                    source, target = key.data
                    # This size exceeds a TLS record, so no decrypted data is left in a buffer.
                    if not (data := source.recv(65_536)):
                        return
                    target.sendall(data)


def _server_context(authority: trustme.CA, name: str) -> Any:
    import ssl

    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    authority.issue_cert(name).configure_cert(context)
    return context


Tls = Callable[[str, int], str]


def check_tls(case: Conformance, server: Server, encrypted: Tls) -> None:
    """Check that the certificate's host name and issuer are verified. `encrypted` converts a URL to TLS."""
    url = case.make(server, "tls")
    good, other = Tunnel(server.port), Tunnel(server.port, name="other.example.com")
    with closing(good), closing(other):
        found = {
            what: errors(send(case.config(encrypted(url, tunnel.port), certificates=trust), [event(1)]))
            for what, tunnel, trust in (
                ("good", good, good.trust),
                ("another name", other, other.trust),
                ("unknown authority", good, None),
            )
        }
        plain = send(case.config(encrypted(url, server.port), seconds=LIMIT), [event(2)])
    assert found == {"good": [""], "another name": ["tls"], "unknown authority": ["tls"]}
    assert errors(plain) != [""]
