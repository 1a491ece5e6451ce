"""A minimal NATS client that publishes messages and reads replies.

It never connects to other servers that the cluster advertises. After any exception other than PublishDenied,
the connection must be closed.
"""

import binascii
import json
import os
import re
from base64 import b32decode, b32encode, urlsafe_b64encode
from collections.abc import Mapping
from itertools import count
from typing import Final, NamedTuple

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from ..net.responses import Failure
from ..net.sockets import Budget, GuardedSocket
from ..net.streams import encrypt, is_quiet
from .broker import Place
from .config import Login

# The limit for a protocol line, and the default limit for a reply. Both are normally much shorter.
MAX_LINE_BYTES: Final = 65_536
_CONNECT_OPTIONS: Final = {
    "verbose": False,
    "pedantic": False,
    "headers": True,
    "no_responders": True,
    "lang": "python",
    "version": "1",
    "protocol": 0,
}
# Failures by a keyword in the server's `-ERR` message.
_SERVER_ERRORS: Final[Mapping[str, Failure]] = {
    "permissions": Failure("unauthorized", "permissions"),
    "timeout": Failure("unavailable", "timeout"),
    "auth": Failure("unauthorized", "login"),
    "tls": Failure("tls", "required"),
    "connections": Failure("throttled", "connections"),
}
_PUBLISH_DENIED: Final = re.compile(rb"-ERR 'Permissions Violation for Publish to \"(.*)\"").match
_SEED: Final = re.compile("SU[A-Z2-7]{56}").fullmatch
# The prefix byte of a user's public NKey.
_USER_KEY_PREFIX: Final = bytes([20 << 3])


class NATSError(Exception):
    """The server reported an error or violated the protocol."""

    def __init__(self, error: str, detail: str = "") -> None:
        super().__init__(error)
        self.failure = Failure(error, detail)


class PublishDenied(NATSError):
    """The user may not publish to one subject. The connection remains usable."""

    def __init__(self, subject: str) -> None:
        super().__init__(*_SERVER_ERRORS["permissions"])
        self.subject = subject


class InboxMessage(NamedTuple):
    """A message received in the client's inbox.

    `token` is the last token of its subject, `headers` is the raw header block, and `reply` is the reply
    subject.
    """

    token: str
    headers: bytes
    body: bytes
    reply: str = ""


class Client:
    """A client that authenticates on a new connection and subscribes to its own inbox."""

    def __init__(self, stream: GuardedSocket, place: Place, budget: Budget, *, is_encrypted: bool) -> None:
        self.stream, self._reader = stream, stream.makefile("rb")
        self.inbox = f"_INBOX.{os.urandom(11).hex()}"
        # Generates a unique token for each reply subject.
        self.reply_ids = count()
        try:
            self.max_payload = self._authenticate(place, budget, is_encrypted=is_encrypted)
        except BaseException:
            self.close()
            raise

    def _authenticate(self, place: Place, budget: Budget, *, is_encrypted: bool) -> int:
        """Authenticate, and return the server's maximum message size."""
        info = json.loads(self._read_line().removeprefix(b"INFO "))
        if is_encrypted:
            self.stream = encrypt(
                self.stream,
                place.target.host,
                budget,
                until=budget.deadline,
                certificates=place.certificates,
            )
            # Replace the reader to discard any buffered plain text, which is not authenticated.
            self._reader = self.stream.makefile("rb")
        elif info.get("tls_required"):
            raise NATSError("tls", "required")
        options = _CONNECT_OPTIONS | _build_credentials(place.login, info.get("nonce", ""))
        self.send(f"CONNECT {json.dumps(options)}\r\nSUB {self.inbox}.* 1\r\nPING\r\n".encode())
        while self._read_line() != b"PONG":
            pass
        return int(info["max_payload"])

    def is_quiet(self) -> bool:
        """Return whether the connection is still open and has no unread data."""
        return is_quiet(self.stream)

    def close(self) -> None:
        """Close the socket and its reader, which would otherwise keep it open."""
        self._reader.close()
        self.stream.close()

    def __del__(self) -> None:
        self.close()

    def send(self, data: bytes) -> None:
        """Send one or more complete commands."""
        self.stream.sendall(data)

    def read_message(self, *, max_bytes: int = MAX_LINE_BYTES) -> InboxMessage:
        """Wait for the next message. Raises NATSError if it exceeds `max_bytes`."""
        while True:
            # MSG subject 1 [reply] size, or HMSG subject 1 [reply] size-of-headers size
            verb, *words = filter(None, self._read_line().split(b" "))
            if verb in (b"MSG", b"HMSG"):
                header_size, size = int(words[-2]) if verb == b"HMSG" else 0, int(words[-1])
                if not 0 <= header_size <= size <= max_bytes:
                    raise NATSError("invalid_response", "size")
                body = self._reader.read(size + 2)[:size]
                reply = words[2].decode() if len(words) == (5 if verb == b"HMSG" else 4) else ""
                return InboxMessage(
                    words[0].decode(errors="replace").rpartition(".")[2],
                    body[:header_size],
                    body[header_size:],
                    reply,
                )

    def _read_line(self) -> bytes:
        """Return the next protocol line. Respond to PING, and raise NATSError for `-ERR`."""
        while True:
            line = self._reader.readline(MAX_LINE_BYTES)
            if not line.endswith(b"\r\n"):
                raise NATSError("invalid_response", "line") if line else ConnectionResetError("closed")
            if line.startswith(b"PING"):
                self.send(b"PONG\r\n")
            elif denied := _PUBLISH_DENIED(line):
                raise PublishDenied(denied[1].decode(errors="replace"))
            elif line.startswith(b"-ERR"):
                message = line.decode(errors="replace").lower()
                matches = (failure for word, failure in _SERVER_ERRORS.items() if word in message)
                raise NATSError(*next(matches, Failure("unavailable", "")))
            else:
                return line.strip()


def _build_credentials(login: Login, nonce: str) -> dict[str, str]:
    """Return the CONNECT fields for a password, a token, or an NKey seed, which signs the nonce.

    With a seed, the user name can be the user JWT that an account issued for the key.
    """
    if not _SEED(login.password):
        if login.username:
            return {"user": login.username, "pass": login.password}
        return {"auth_token": login.password} if login.password else {}
    # The encoded seed has a two-byte prefix, 32 bytes of key and a two-byte checksum.
    key = Ed25519PrivateKey.from_private_bytes(b32decode(f"{login.password}======")[2:34])
    signature = urlsafe_b64encode(key.sign(nonce.encode())).decode().rstrip("=")
    return {
        "sig": signature,
        **({"jwt": login.username} if login.username else {"nkey": _encode_public_key(key)}),
    }


def _encode_public_key(key: Ed25519PrivateKey) -> str:
    """Encode a user's public key as an NKey, `U…`."""
    body = _USER_KEY_PREFIX + key.public_key().public_bytes_raw()
    return b32encode(body + binascii.crc_hqx(body, 0).to_bytes(2, "little")).decode().rstrip("=")
