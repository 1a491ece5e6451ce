"""A local HTTPS server that simulates the customers' endpoints and verifies each signature."""

import json
import ssl
import threading
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

from standardwebhooks import Webhook, WebhookVerificationError

UNAVAILABLE = 503
UNAUTHORIZED = 401
IDLE_SECONDS = 30


@dataclass(frozen=True, slots=True)
class ReceivedRequest:
    """A request that the receiver handled.

    Attributes:
        verified: Whether the standardwebhooks library accepted the signature and timestamp.
        ends_outage: Whether this is the first successful request after an outage.
    """

    host: str
    event: dict[str, Any]
    attempt: int
    verified: bool
    status: int
    ends_outage: bool = False

    @property
    def type(self) -> str:
        """The type of the event."""
        return str(self.event.get("type", ""))

    @property
    def order(self) -> int:
        """The event's order number, or 0 if it has none."""
        return int(self.event.get("data", {}).get("order", 0))


class Receiver:
    """Serves all endpoints, distinguishing them by the Host header.

    Args:
        port: The loopback port to listen on.
        dead_port: A port that refuses connections until `open_dead_port()` is called.
        certificate: A PEM file with the private key and certificate chain.
        on_request: Called in a server thread for each request.
    """

    def __init__(
        self, port: int, dead_port: int, certificate: Path, on_request: Callable[[ReceivedRequest], None]
    ) -> None:
        self.port, self.dead_port = port, dead_port
        self.secrets: dict[str, str] = {}
        self._requests: list[ReceivedRequest] = []
        self._failures_per_event: dict[str, int] = {}
        self._initial_failures: dict[str, int] = {}
        self._down: set[str] = set()
        self._restored: set[str] = set()
        self._seen: Counter[tuple[str, str]] = Counter()
        self._lock = threading.Lock()
        self._on_request = on_request
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(certificate)
        self._server, self._offline_server = (_Server(self, each, context) for each in (port, dead_port))

    def start(self) -> None:
        """Serve from a daemon thread."""
        self._server.serve()

    def open_dead_port(self) -> None:
        """Start accepting connections on `dead_port`."""
        self._offline_server.serve()

    def stop(self) -> None:
        """Stop listening."""
        self._server.close()
        self._offline_server.close()

    def configure_failures(
        self, host: str, *, failures_per_event: int = 0, initial_failures: int = 0
    ) -> None:
        """Set how many requests to a host fail, for each event and at the start."""
        self._failures_per_event[host], self._initial_failures[host] = failures_per_event, initial_failures

    def start_outage(self, host: str) -> None:
        """Respond to all of a host's requests with HTTP 503."""
        with self._lock:
            self._down.add(host)

    def end_outage(self, host: str) -> None:
        """Make a host accept requests again."""
        with self._lock:
            self._down.remove(host)
            self._restored.add(host)

    def requests(self) -> list[ReceivedRequest]:
        """Return every request so far, oldest first."""
        with self._lock:
            return list(self._requests)

    def handle(self, host: str, headers: dict[str, str], body: bytes) -> int:
        """Verify and record a request, and return the response status."""
        verified = self._verify(host, headers, body)
        with self._lock:
            status = self._choose_status(host, headers.get("webhook-id", "")) if verified else UNAUTHORIZED
            request = ReceivedRequest(
                host=host,
                event=json.loads(body) if verified else {},
                attempt=int(headers.get("webhook-attempt", "0")),
                verified=verified,
                status=status,
                ends_outage=status == 200 and host in self._restored,
            )
            if request.ends_outage:
                self._restored.remove(host)
            self._requests.append(request)
        self._on_request(request)
        return status

    def _choose_status(self, host: str, event_id: str) -> int:
        self._seen[host, event_id] += 1
        self._seen[host, ""] += 1
        fails_initially = self._seen[host, ""] <= self._initial_failures.get(host, 0)
        fails_for_event = self._seen[host, event_id] <= self._failures_per_event.get(host, 0)
        return UNAVAILABLE if host in self._down or fails_initially or fails_for_event else 200

    def _verify(self, host: str, headers: dict[str, str], body: bytes) -> bool:
        try:
            Webhook(self.secrets[host]).verify(body, headers)
        except KeyError, ValueError, WebhookVerificationError:
            return False
        return True


class _Server(ThreadingHTTPServer):
    """Binds its port immediately, but refuses connections until `serve()` is called."""

    daemon_threads = True

    def __init__(self, receiver: Receiver, port: int, context: ssl.SSLContext) -> None:
        super().__init__(("127.0.0.1", port), _Handler, bind_and_activate=False)
        self.receiver = receiver
        self._context = context
        self._thread: threading.Thread | None = None
        self.server_bind()

    def serve(self) -> None:
        """Serve from a daemon thread."""
        self.server_activate()
        # The handshake runs in the connection's thread, so that a stalled client cannot block others.
        self.socket = self._context.wrap_socket(self.socket, server_side=True, do_handshake_on_connect=False)
        self._thread = threading.Thread(target=self.serve_forever, name="customers", daemon=True)
        self._thread.start()

    def close(self) -> None:
        """Stop the server if it is running, and release the port."""
        if self._thread is not None:
            self.shutdown()
        self.server_close()

    def handle_error(self, request: Any, client_address: Any) -> None:
        """Suppress tracebacks from clients that disconnect."""


class _Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    timeout = IDLE_SECONDS
    server: _Server

    def do_POST(self) -> None:
        body = self.rfile.read(int(self.headers.get("content-length", "0")))
        host = self.headers.get("host", "").partition(":")[0]
        headers = {name.lower(): value for name, value in self.headers.items()}
        self.send_response(self.server.receiver.handle(host, headers, body))
        self.send_header("content-length", "0")
        self.end_headers()

    def log_message(self, *args: Any) -> None:
        """Suppress the access log."""
