"""SASL authentication for the mock Kafka cluster (KIP-43, KIP-152, and RFC 5802 for SCRAM)."""

import hashlib
import hmac
import socket
import struct
import threading
from base64 import b64decode, b64encode
from contextlib import closing, suppress

HANDSHAKE, VERSIONS, AUTHENTICATE = 17, 18, 36
UNSUPPORTED_MECHANISM, AUTHENTICATION_FAILED = 33, 58
HASHES = {"SCRAM-SHA-256": "sha256", "SCRAM-SHA-512": "sha512"}


class Gate:
    """A proxy that requires authentication before it forwards requests to the mock cluster.

    Args:
        rounds: The SCRAM iteration count.
        lifetime: The session lifetime in milliseconds, or 0 for no limit.
    """

    def __init__(self, port: int, username: str, password: str, *, rounds: int = 4096, lifetime: int = 0):
        self._target, self._username, self._password = port, username, password.encode()
        self._rounds, self._lifetime = rounds, lifetime
        self.logins = 0
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.port = self._listener.getsockname()[1]
        threading.Thread(target=self._serve, daemon=True).start()

    def close(self) -> None:
        """Stop accepting connections."""
        self._listener.shutdown(socket.SHUT_RDWR)
        self._listener.close()

    def _serve(self) -> None:
        with suppress(OSError):
            while True:
                client, _ = self._listener.accept()
                threading.Thread(target=self._relay, args=[client], daemon=True).start()

    def _relay(self, client: socket.socket) -> None:
        with (
            suppress(OSError),
            closing(client),
            socket.create_connection(("127.0.0.1", self._target)) as mock,
        ):
            is_authenticated = False
            while True:
                kind, number, body, frame = _request(client)
                if kind == HANDSHAKE:
                    mechanism = body[2:].decode()
                    known = mechanism == "PLAIN" or mechanism in HASHES
                    _respond(
                        client, number, struct.pack(">hi", 0 if known else UNSUPPORTED_MECHANISM, 1) + body
                    )
                    is_authenticated = known and self._log_in(client, mechanism)
                    if not is_authenticated:
                        return
                elif kind == VERSIONS or is_authenticated:
                    mock.sendall(struct.pack(">i", len(frame)) + frame)
                    response = _frame(mock)[4:]
                    _respond(client, number, _with_logins(response) if kind == VERSIONS else response)
                else:
                    return  # Real brokers also disconnect.

    def _log_in(self, client: socket.socket, mechanism: str) -> bool:
        number, token = _step(client)
        if mechanism == "PLAIN":
            name = self._username.encode()
            is_valid, proof = token == b"\0".join((name, name, self._password)), b""
        else:
            number, is_valid, proof = self._scram(client, HASHES[mechanism], number, token)
        self.logins += is_valid
        code = 0 if is_valid else AUTHENTICATION_FAILED
        _respond(client, number, _outcome(code, proof, self._lifetime))
        return is_valid

    def _scram(self, client: socket.socket, name: str, number: int, token: bytes) -> tuple[int, bool, bytes]:
        bare = token.removeprefix(b"n,,")
        user, nonce = bare.split(b",")
        first = nonce + b"server,s=" + b64encode(b"salt") + b",i=%d" % self._rounds
        _respond(client, number, _outcome(0, first, 0))
        number, final = _step(client)
        without_proof, _, proof = final.rpartition(b",p=")

        def sign(key: bytes, text: bytes) -> bytes:
            return hmac.digest(key, text, name)

        salted = hashlib.pbkdf2_hmac(name, self._password, b"salt", self._rounds)
        everything, key = b",".join((bare, first, without_proof)), sign(salted, b"Client Key")
        signature = sign(hashlib.new(name, key).digest(), everything)
        expected = bytes(a ^ b for a, b in zip(key, signature, strict=True))
        is_valid = user == b"n=" + self._username.encode() and b64decode(proof) == expected
        return number, is_valid, b"v=" + b64encode(sign(sign(salted, b"Server Key"), everything))


def _frame(connection: socket.socket) -> bytes:
    (size,) = struct.unpack(">i", _read(connection, 4))
    return _read(connection, size)


def _read(connection: socket.socket, size: int) -> bytes:
    data = connection.recv(size, socket.MSG_WAITALL)
    if len(data) < size:
        raise ConnectionResetError
    return data


def _request(client: socket.socket) -> tuple[int, int, bytes, bytes]:
    """Return a request's API key, correlation ID, body and raw bytes."""
    frame = _frame(client)
    kind, _, number, name = struct.unpack_from(">hhih", frame)
    return kind, number, frame[10 + name :], frame


def _step(client: socket.socket) -> tuple[int, bytes]:
    kind, number, body, _ = _request(client)
    assert kind == AUTHENTICATE
    return number, body[4:]


def _respond(client: socket.socket, number: int, body: bytes) -> None:
    client.sendall(struct.pack(">ii", len(body) + 4, number) + body)


def _outcome(code: int, token: bytes, lifetime: int) -> bytes:
    return struct.pack(">hhi", code, -1, len(token)) + token + struct.pack(">q", lifetime)


def _with_logins(versions: bytes) -> bytes:
    """Add the SASL APIs to those that the mock cluster advertises."""
    code, count = struct.unpack_from(">hi", versions)
    if code:
        return versions
    known = struct.pack(">hi", code, count + 2) + versions[6 : 6 + 6 * count]
    return known + struct.pack(">hhhhhh", HANDSHAKE, 0, 1, AUTHENTICATE, 0, 1) + versions[6 + 6 * count :]
