"""A connection to NATS: as much of its protocol as it takes to publish and to hear of it.

Other servers that this one tells of are never called. Whatever is wrong with the connection is raised, and
ends it.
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

from ..net.replies import Failure
from ..net.sockets import Budget, GuardedSocket
from ..net.streams import encrypt, is_quiet
from .broker import Place
from .config import Login

# Of a line, and of what an answer holds: both are far shorter.
MAX_LINE: Final = 65_536
_OPTIONS: Final = {
    "verbose": False,
    "pedantic": False,
    "headers": True,
    "no_responders": True,
    "lang": "python",
    "version": "1",
    "protocol": 0,
}
# By a word in what the server says before it closes a connection.
_SAYINGS: Final[Mapping[str, Failure]] = {
    "permissions": Failure("unauthorized", "permissions"),
    "timeout": Failure("unavailable", "timeout"),
    "auth": Failure("unauthorized", "login"),
    "tls": Failure("tls", "required"),
    "connections": Failure("throttled", "connections"),
}
_PUBLISH_DENIED: Final = re.compile(rb"-ERR 'Permissions Violation for Publish to \"(.*)\"").match
_SEED: Final = re.compile("SU[A-Z2-7]{56}").fullmatch
# Before the 32 bytes of a user's public key.
_USER: Final = bytes([20 << 3])


class NATSError(Exception):
    """What the server says makes the connection useless."""

    def __init__(self, error: str, detail: str = "") -> None:
        super().__init__(error)
        self.failure = Failure(error, detail)


class PublishDenied(NATSError):
    """The user may not publish to one subject. The connection remains usable."""

    def __init__(self, subject: str) -> None:
        super().__init__(*_SAYINGS["permissions"])
        self.subject = subject


class Answer(NamedTuple):
    """A message to our inbox: the last part of its subject, its headers as they came, and its body.

    `reply` is the subject to answer to.
    """

    token: str
    headers: bytes
    body: bytes
    reply: str = ""


class Client:
    """Logs in on a connection that begins, and hears what comes to its inbox."""

    def __init__(self, stream: GuardedSocket, place: Place, budget: Budget, *, is_encrypted: bool) -> None:
        self.stream, self._reader = stream, stream.makefile("rb")
        self.inbox = f"_INBOX.{os.urandom(11).hex()}"
        # For the last parts of subjects below the inbox, each used once.
        self.numbers = count()
        try:
            self.max_payload = self._log_in(place, budget, is_encrypted=is_encrypted)
        except BaseException:
            self.close()
            raise

    def _log_in(self, place: Place, budget: Budget, *, is_encrypted: bool) -> int:
        """Return the size of the largest message that the server takes."""
        info = json.loads(self._line().removeprefix(b"INFO "))
        if is_encrypted:
            self.stream = encrypt(
                self.stream,
                place.target.host,
                budget,
                until=budget.deadline,
                certificates=place.certificates,
            )
            # Anew, for whatever else came in plain text is nobody's word.
            self._reader = self.stream.makefile("rb")
        elif info.get("tls_required"):
            raise NATSError("tls", "required")
        options = _OPTIONS | _credentials(place.login, info.get("nonce", ""))
        self.send(f"CONNECT {json.dumps(options)}\r\nSUB {self.inbox}.* 1\r\nPING\r\n".encode())
        while self._line() != b"PONG":
            pass
        return int(info["max_payload"])

    def is_quiet(self) -> bool:
        """Whether the server has neither closed it nor said anything since it was used."""
        return is_quiet(self.stream)

    def close(self) -> None:
        """Close the socket, which its reader would keep open."""
        self._reader.close()
        self.stream.close()

    def __del__(self) -> None:
        self.close()

    def send(self, data: bytes) -> None:
        """Send whole commands."""
        self.stream.sendall(data)

    def answer(self, *, most: int = MAX_LINE) -> Answer:
        """Wait for the next message, which may have so many bytes."""
        while True:
            # MSG subject 1 [reply] size, or HMSG subject 1 [reply] size-of-headers size
            verb, *words = filter(None, self._line().split(b" "))
            if verb in (b"MSG", b"HMSG"):
                head, size = int(words[-2]) if verb == b"HMSG" else 0, int(words[-1])
                if not 0 <= head <= size <= most:
                    raise NATSError("invalid_response", "size")
                body = self._reader.read(size + 2)[:size]
                reply = words[2].decode() if len(words) == (5 if verb == b"HMSG" else 4) else ""
                return Answer(
                    words[0].decode(errors="replace").rpartition(".")[2], body[:head], body[head:], reply
                )

    def _line(self) -> bytes:
        """Return the next line that is neither a question whether we live, nor news, nor an error."""
        while True:
            line = self._reader.readline(MAX_LINE)
            if not line.endswith(b"\r\n"):
                raise NATSError("invalid_response", "line") if line else ConnectionResetError("closed")
            if line.startswith(b"PING"):
                self.send(b"PONG\r\n")
            elif denied := _PUBLISH_DENIED(line):
                raise PublishDenied(denied[1].decode(errors="replace"))
            elif line.startswith(b"-ERR"):
                said = line.decode(errors="replace").lower()
                known = (failure for word, failure in _SAYINGS.items() if word in said)
                raise NATSError(*next(known, Failure("unavailable", "")))
            else:
                return line.strip()


def _credentials(login: Login, nonce: str) -> dict[str, str]:
    """Return what CONNECT says of us: user and password, a token, or the nonce signed by the key of a seed.

    With a seed, the user name may be the JWT that an account has given to this key.
    """
    if not _SEED(login.password):
        if login.username:
            return {"user": login.username, "pass": login.password}
        return {"auth_token": login.password} if login.password else {}
    # Two bytes of what it is, the seed itself, and two of a checksum.
    key = Ed25519PrivateKey.from_private_bytes(b32decode(f"{login.password}======")[2:34])
    signature = urlsafe_b64encode(key.sign(nonce.encode())).decode().rstrip("=")
    return {"sig": signature, **({"jwt": login.username} if login.username else {"nkey": _public_key(key)})}


def _public_key(key: Ed25519PrivateKey) -> str:
    """Return a user's public key as NATS writes it, `U…`."""
    body = _USER + key.public_key().public_bytes_raw()
    return b32encode(body + binascii.crc_hqx(body, 0).to_bytes(2, "little")).decode().rstrip("=")
