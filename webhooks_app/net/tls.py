"""TLS over guarded sockets, whose limits hold for each encrypted byte.

Given a socket of its own, OpenSSL reads for as long as messages come that are no data, past any limit. So it
gets its bytes from memory, and what it does with them is quick; unless they were made to be slow, and for
that the webhook's owner pays with a pause.
"""

import os
import ssl
from functools import lru_cache
from tempfile import NamedTemporaryFile
from threading import Lock
from time import monotonic, thread_time
from typing import Any

from .request import Certificates
from .sockets import DeadlineExceeded, GuardedSocket

# A long chain of certificates has 10 kB.
MAX_HANDSHAKE = 16_384
_CHUNK = 16_384

# Seconds of CPU that no honest handshake takes (they take a few ms), and the pause for each second taken.
COSTLY, PAUSE = 0.1, 100.0


# The default differs by build. No DHE: there a server chooses numbers that cost us much CPU.
CIPHERS = "@SECLEVEL=2:ECDH+AESGCM:ECDH+CHACHA20:ECDH+AES:!aNULL:!eNULL:!aDSS:!SHA1:!AESCCM"


class HandshakeRefused(ssl.SSLError):
    """The receiver's handshake is too large or costs too much."""

    def __init__(self, reason: str) -> None:
        super().__init__(reason)
        self.reason = reason


class _Owner:
    """Whose webhooks shake hands: one at a time is worked on, and none for a while after a costly one."""

    __slots__ = ("closed_until", "lock")

    def __init__(self) -> None:
        self.lock = Lock()
        self.closed_until = 0.0


@lru_cache(maxsize=65_536)
def _owner_called(name: str) -> _Owner:
    return _Owner()


class GuardedTLSSocket(GuardedSocket):
    """Takes over a connected socket and speaks TLS on it, once `shake_hands` was called."""

    def __init__(self, plain: GuardedSocket, context: ssl.SSLContext, host: str) -> None:
        self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        self._tls = context.wrap_bio(self._incoming, self._outgoing, server_hostname=host)
        super().__init__(plain.family, plain.type, plain.proto, fileno=plain.detach())
        self.peer = plain.peer

    def shake_hands(self, until: float, *, owner: str) -> None:
        """Do the handshake, until a `time.monotonic()` moment. Raises OSError, ssl.SSLError among them."""
        payer, left = _owner_called(owner), MAX_HANDSHAKE
        while not self._step(payer, until):
            data = bytearray(_CHUNK)
            self.settimeout(_seconds_to(until))
            size = super().recv_into(data)
            left -= size
            if left < 0:
                raise HandshakeRefused("handshake_too_large")
            self._take(data, size)

    def _step(self, owner: _Owner, until: float) -> bool:
        """Work on what has arrived and answer it; return whether the handshake is done."""
        if not owner.lock.acquire(timeout=_seconds_to(until)):
            raise DeadlineExceeded("no time left for the handshake")
        try:
            if monotonic() < owner.closed_until:
                raise HandshakeRefused("handshake_too_costly")
            started = thread_time()
            try:
                self._tls.do_handshake()
                return True
            except ssl.SSLWantReadError:
                return False
            finally:
                cost = thread_time() - started
                if cost > COSTLY:
                    owner.closed_until = monotonic() + cost * PAUSE
        finally:
            owner.lock.release()
            self._flush()

    def recv_into(self, buffer: Any, nbytes: int = 0, flags: int = 0) -> int:
        """Read, within the budget, in which what is encrypted counts."""
        while True:
            try:
                size = int(self._tls.read(nbytes or len(buffer), buffer))
                if self.budget is not None:
                    self.budget.step()  # what arrived in one piece may be hundreds of records
                return size
            except ssl.SSLWantReadError:
                self._flush()
            except ssl.SSLEOFError:
                return 0
            data = bytearray(_CHUNK)
            self._take(data, super().recv_into(data))

    def send(self, data: Any, flags: int = 0) -> int:
        """Write everything, within the budget."""
        self.sendall(data)
        return len(data)

    def sendall(self, data: Any, flags: int = 0) -> None:
        """Write everything, within the budget."""
        view = memoryview(data)
        # In pieces, for the buffer in between keeps its largest size while the connection lives.
        for start in range(0, len(view), _CHUNK):
            self._tls.write(view[start : start + _CHUNK])
            self._flush()

    def note_surplus(self, reader: Any) -> None:
        """Mark the connection as spoiled when more came than the answer."""
        super().note_surplus(reader)
        self.spoiled = self.spoiled or self.has_more

    @property
    def has_more(self) -> bool:
        """Whether something has arrived that was not read."""
        return bool(self._incoming.pending or self._tls.pending())

    def _take(self, data: bytearray, size: int) -> None:
        if size:
            self._incoming.write(memoryview(data)[:size])
        else:
            self._incoming.write_eof()

    def _flush(self) -> None:
        if self._outgoing.pending:
            super().sendall(self._outgoing.read())


def bundle_of(ca_bundle: str | None) -> str:
    """Return the file or folder of the certificates that are trusted."""
    from requests.utils import DEFAULT_CA_BUNDLE_PATH

    return ca_bundle or DEFAULT_CA_BUNDLE_PATH


def _seconds_to(until: float) -> float:
    left = until - monotonic()
    if left <= 0:
        raise DeadlineExceeded("no time left for the handshake")
    return left


@lru_cache(maxsize=64)
def client_context(
    ca_bundle: str | None = None,
    certificates: Certificates | None = None,
    *,
    protocols: tuple[str, ...] = ("http/1.1",),
) -> ssl.SSLContext:
    """Return the shared context that trusts `ca_bundle`, a PEM file or a folder; None: what certifi has.

    One context for all connections: reading a bundle costs more CPU than a handshake. TLS 1.2 or later,
    and names are compared with subject alternative names only (RFC 9525 6.3). Raises OSError when the
    bundle cannot be read.
    """
    certificates = certificates or Certificates()
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.minimum_version = ssl.TLSVersion.TLSv1_2
    context.options |= ssl.OP_NO_COMPRESSION | ssl.OP_NO_RENEGOTIATION
    context.set_ciphers(CIPHERS)
    context.hostname_checks_common_name = False
    if protocols:
        context.set_alpn_protocols(list(protocols))
    if certificates.own:
        _present(context, certificates)
    bundle = bundle_of(ca_bundle)
    if certificates.trusted:
        context.load_verify_locations(cadata=certificates.trusted)
    elif os.path.isdir(bundle):
        context.load_verify_locations(capath=bundle)
    else:
        context.load_verify_locations(cafile=bundle)
    return context


def _present(context: ssl.SSLContext, certificates: Certificates) -> None:
    """Have a context present a certificate. Python reads keys from files alone: this one is encrypted."""
    from cryptography.hazmat.primitives.serialization import (
        BestAvailableEncryption,
        Encoding,
        PrivateFormat,
        load_pem_private_key,
    )

    key, password = load_pem_private_key(certificates.key.encode(), None), os.urandom(32).hex()
    encrypted = key.private_bytes(
        Encoding.PEM, PrivateFormat.PKCS8, BestAvailableEncryption(password.encode())
    )
    with NamedTemporaryFile() as file:
        file.write(certificates.own.encode() + b"\n" + encrypted)
        file.flush()
        context.load_cert_chain(file.name, password=password)
