"""`webhooks_receiver`: a local receiver that verifies and prints webhooks during development."""

import json
from collections.abc import Callable, Mapping
from functools import partial
from http import HTTPStatus
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from time import time
from typing import Any

from django.core.management.base import CommandError, CommandParser
from django.db import connections

from ... import conf
from ...core.batches import list_received_events
from ...core.http.headers import CHALLENGE, CHALLENGE_RESPONSE, ENDPOINT_ID
from ...core.ids import parse_id
from ...core.proofs import verification
from ...core.proofs.standard_keys import CHALLENGE_SCHEMES
from ...core.secrets.encryption import EncryptionError
from ...core.secrets.references import is_stored_reference
from ...core.signing.keys import SecretError, TextSecret
from ...core.text.trimming import trim
from ...core.text.untrusted import escape_unprintable
from ...destinations.encryption import decrypt_secret
from ...models import EndpointSecret
from ..base import DatabaseCommand

# Twice the largest value that the MAX_BODY_BYTES setting accepts.
MAX_REQUEST_BYTES = 8_000_000
# Takes a request's method, path, headers and body, and returns the response's status and headers.
Receive = Callable[[str, str, Mapping[str, str], bytes], tuple[int, dict[str, str]]]


class Command(DatabaseCommand):
    """Listens on the loopback interface until it is interrupted."""

    help = "Run a local receiver that verifies and prints webhooks. Use it for development."

    def add_arguments(self, parser: CommandParser) -> None:
        """Add the port, secret and status options."""
        parser.add_argument("--port", type=int, default=9000, help="The port to listen on. Default: 9000.")
        parser.add_argument(
            "--secret", type=trim, help="The signing secret. By default, it is read from the database."
        )
        parser.add_argument(
            "--status", type=int, default=204, help="The response status. Use 500 to try out retries."
        )

    def handle(self, *args: Any, port: int, secret: str | None, status: int, **options: Any) -> None:
        """Validate the options and serve requests."""
        if not 200 <= status <= 599:
            raise CommandError("--status must be an HTTP status from 200 to 599.")
        self.secret, self.status = secret, status
        self.accepted_keys: set[str] = set()
        try:
            if secret:
                verification.check_keys(secret, verification.STANDARD)
            else:
                # Report missing migrations now instead of at the first request.
                EndpointSecret.objects.exists()
            server = ThreadingHTTPServer(("127.0.0.1", port), partial(_Handler, self._receive))
        except SecretError as error:
            raise CommandError(f"--secret is invalid: {error}") from None
        except (OSError, OverflowError) as error:
            raise CommandError(
                f"Cannot listen on port {port} ({error}). Choose another with --port."
            ) from None
        with server:
            self._print(f"Listening on http://localhost:{server.server_port}/. Press Ctrl-C to stop.")
            try:
                server.serve_forever()
            except KeyboardInterrupt:
                self._print("Stopped.")

    def _receive(
        self, method: str, path: str, headers: Mapping[str, str], body: bytes
    ) -> tuple[int, dict[str, str]]:
        """Verify and print a request, and return the response's status and headers."""
        try:
            keys = self.secret or _load_keys(headers.get(ENDPOINT_ID, ""))
            if CHALLENGE in headers:
                value = verification.respond_to_challenge(headers[CHALLENGE], keys, verification.SCHEMES)
                self._print(f"{method} {path} 204 Responded to a challenge")
                return HTTPStatus.NO_CONTENT, {CHALLENGE_RESPONSE: value}
            received = verification.verify(
                body,
                headers,
                keys,
                now=time(),
                schemes=verification.SCHEMES,
                hash_header=conf.current().SHA256_HEADER,
                method=method,
                url=f"http://{headers.get('host')}{path}",
            )
        except (verification.VerificationError, SecretError, EncryptionError) as error:
            self._print(f"{method} {path} 401 Rejected: {error}")
            return HTTPStatus.UNAUTHORIZED, {}
        is_batch = parse_id("bat", received.id) is not None
        lines = self._describe_batch(body) if is_batch else [body.decode(errors="replace")]
        self._print(f"{method} {path} {self.status} Signature verified: {received.id}", *lines)
        return self.status, {}

    def _describe_batch(self, body: bytes) -> list[str]:
        """Return a line for each event. An event that has been accepted is printed only once."""
        events = list_received_events(json.loads(body)) or []
        lines = [
            f"Duplicate: {event['id']}"
            if key in self.accepted_keys
            else json.dumps(event, ensure_ascii=False)
            for key, event in events
        ]
        if self.status < HTTPStatus.MULTIPLE_CHOICES:
            self.accepted_keys.update(key for key, _ in events)
        return lines

    def _print(self, *lines: str) -> None:
        self.stdout.write("\n".join(map(escape_unprintable, lines)))
        self.stdout.flush()


def _load_keys(endpoint_id: str) -> list[str]:
    """Return the secrets and public keys of an endpoint. The newest one for a challenge comes first."""
    rows = EndpointSecret.objects.filter(endpoint__public_id=escape_unprintable(endpoint_id))
    keys = []
    try:
        for row in sorted(
            rows, key=lambda row: (CHALLENGE_SCHEMES.isdisjoint(row.scheme.split()), -row.version)
        ):
            if "v2a" in row.scheme.split():
                keys.append(f"{row.public_key}.{endpoint_id}")
            keys.append(row.public_key or decrypt_secret(endpoint_id, row.version, row.sealed))
    finally:
        connections.close_all()  # Each request has its own thread and therefore its own connection.
    if any(map(is_stored_reference, keys)):
        raise SecretError("the endpoint uses a secret reference; pass its value with --secret")
    if not keys:
        raise SecretError("the request is not for an endpoint in this database; pass --secret")
    return [key.removeprefix(TextSecret.STORAGE_PREFIX) for key in keys]


class _Handler(BaseHTTPRequestHandler):
    timeout = 10

    def __init__(self, receive: Receive, *args: Any) -> None:
        self.receive = receive
        super().__init__(*args)

    def do_POST(self) -> None:
        length = self.headers.get("Content-Length", "")
        if not length.isdecimal():
            self.send_error(HTTPStatus.LENGTH_REQUIRED)
        elif float(length) > MAX_REQUEST_BYTES:
            self.send_error(HTTPStatus.REQUEST_ENTITY_TOO_LARGE)
        else:
            headers = {name.lower(): value for name, value in self.headers.items()}
            body = self.rfile.read(int(length))
            status, response_headers = self.receive(self.command, self.path, headers, body)
            self.send_response(status)
            for name, value in response_headers.items():
                self.send_header(name, value)
            self.end_headers()

    do_PUT = do_PATCH = do_POST

    def log_request(self, *args: Any, **kwargs: Any) -> None:
        """Suppress the access log, because the command prints each request."""
