"""One request of the `curl` transport: what libcurl is told of it, what comes back, and what that means."""

import re
import socket
from collections.abc import Callable, Hashable
from time import monotonic
from typing import Any, Final

import pycurl

from ..core.retry import error_of
from ..core.ssrf import Target
from ..core.states import AttemptResult
from ..core.untrusted import SEARCHED, parts_of
from ..exceptions import OutOfResources, ProxyUnavailable
from .proxy import Proxy, TunnelRefused
from .replies import CERTIFICATE_FAULTS, UNREACHABLE, Failure, body_of, client_fault, kept_headers
from .request import Certificates, NetOptions, Request
from .sockets import OURS, STEP

# What ends an attempt: its result, or that there was nothing to send it with.
Done = Callable[[AttemptResult | OutOfResources], None]

MAX_HEADERS: Final = 100
MAX_LINE: Final = 65_536
_STATUS_LINE = re.compile(rb"HTTP/(?:1\.[0-9]|2|3) ([1-9][0-9]{2})(?: [^\r\n]*)?\r?\n")
# Codes that pycurl has no names for.
_WEIRD_ANSWER, _STREAM_RESET, _TOO_LARGE = 8, 92, 100
_HANGS_UP: Final = frozenset(
    {
        pycurl.E_GOT_NOTHING,
        pycurl.E_RECV_ERROR,
        pycurl.E_SEND_ERROR,
        pycurl.E_HTTP2,
        pycurl.E_ABORTED_BY_CALLBACK,
        _STREAM_RESET,
    }
)
# The last two: our certificate, or those that are trusted, are of no use to OpenSSL.
_OF_TLS: Final = frozenset(
    {pycurl.E_SSL_CONNECT_ERROR, pycurl.E_SSL_CERTPROBLEM, pycurl.E_SSL_CACERT_BADFILE}
)
_NOT_HTTP: Final = {pycurl.E_UNSUPPORTED_PROTOCOL: "bad_status", _TOO_LARGE: "too_large"}


class Host:
    """What is known of a host and port: its open connections, and the requests that are under way.

    `behind_proxy` is the address that a proxy was told last.
    """

    __slots__ = ("behind_proxy", "busy", "connections", "is_shared", "place")

    def __init__(self, place: Hashable) -> None:
        self.place = place
        self.connections, self.busy, self.is_shared, self.behind_proxy = 0, 0, False, ""

    @property
    def is_free(self) -> bool:
        """Whether libcurl will find a connection for one more request."""
        return self.connections > (0 if self.is_shared else self.busy)


class Transfer:
    """One request and what has come of it; libcurl's handle is used again for the next one.

    ``addresses``   that were checked for this request; empty while it relies on a kept connection
    ``wants_more``  it found none, or a dead one: it has to be sent again on a new connection
    ``on_head``     is told when the answer's head is there
    ``alike``       is what the handle knows already
    ``serial``      tells its requests apart
    ``is_repeated`` it is sent for the second time, and on a connection of its own
    ``was_sent``    on the present connection: libcurl would repeat a request by itself, on each one it keeps
    """

    __slots__ = (
        "addresses",
        "alike",
        "body",
        "done",
        "fault",
        "final",
        "handle",
        "headers",
        "host",
        "is_added",
        "is_cut",
        "is_repeated",
        "left",
        "most",
        "on_head",
        "proxy",
        "request",
        "rows",
        "serial",
        "started",
        "status",
        "target",
        "wants_more",
        "was_sent",
    )

    def __init__(self, on_head: "Callable[[Transfer], None]", proxy: Proxy | None) -> None:
        self.handle, self.serial, self.is_added = pycurl.Curl(), 0, False
        self.on_head, self.proxy = on_head, proxy
        self.request: Request
        self.done: Done
        self.target: Target
        self.host: Host
        self.rows: list[str] = []
        self.alike: tuple[str, str, float, float, bool] | None = None

    def begin(self, request: Request, done: Done, options: NetOptions) -> None:
        """Take a new request."""
        self.serial += 1
        self.request, self.done, self.started = request, done, monotonic()
        self.left, self.most = options.max_wire, request.reply_bytes
        if request.secrets and self.most:
            self.most = max(self.most, SEARCHED)
        self.is_repeated = False
        self.start_afresh()

    def start_afresh(self) -> None:
        """Forget what came back, for the request is sent anew within its time."""
        self.was_sent = False
        self.addresses: tuple[str, ...] = ()
        self.status, self.final, self.is_cut, self.wants_more = 0, False, False, False
        self.headers: list[tuple[str, str]] = []
        self.body = bytearray()
        self.fault: Failure | OutOfResources | None = None

    def present(self, certificates: Certificates) -> None:
        """Use what this receiver wants in the handshake."""
        if certificates.own:
            self.handle.setopt(pycurl.SSLCERT_BLOB, certificates.own)
            self.handle.setopt(pycurl.SSLKEY_BLOB, certificates.key)
        if certificates.trusted:
            self.handle.unsetopt(pycurl.CAPATH)  # it would be trusted as well
            self.handle.setopt(pycurl.CAINFO_BLOB, certificates.trusted)

    def before_sending(self, *_: object) -> int:
        """Let libcurl send a request, once."""
        if self.was_sent:
            return pycurl.PREREQFUNC_ABORT
        self.was_sent = True
        return pycurl.PREREQFUNC_OK

    def take_line(self, line: bytes) -> int | None:
        """Take a line of the answer's head, or a trailer. A returned 0 ends the request."""
        self.left -= max(len(line), STEP)
        if self.left < 0:
            return self._refuse("too_large")
        if self.final:
            return None
        if not self.status:
            match = _STATUS_LINE.fullmatch(line)
            if match is None:
                return self._refuse("bad_status")
            self.status = int(match[1])
        elif line in (b"\r\n", b"\n"):
            if 100 <= self.status <= 199 and self.status != 101:  # RFC 9110 15.2: interim, whatever it says
                self.status, self.headers = 0, []
            else:
                self.final = True
                self.on_head(self)
        elif len(line) > MAX_LINE:
            return self._refuse("line_too_long")
        elif len(self.headers) == MAX_HEADERS:
            return self._refuse("too_many_headers")
        else:
            name, _, value = line.decode("latin-1").partition(":")
            self.headers.append((name, value.strip(" \t\r\n").replace("\r", " ")))
        return None

    def take_body(self, data: bytes) -> int | None:
        """Take a piece of the body. A returned 0 ends the request: more is not wanted."""
        self.left -= max(len(data), STEP)
        if self.left < 0:
            return self._refuse("too_large")
        room = self.most - len(self.body)
        self.body += data[:room] if len(data) > room else data
        if len(data) > room:
            self.is_cut = True
            return 0
        return None

    def _refuse(self, why: str) -> int:
        self.fault = Failure("invalid_response", why)
        return 0

    def open_socket(self, address: Any) -> int:
        """Open a socket to an address that was checked for this very request; libcurl gets no other."""
        host = address.addr[0]
        dialled = host.decode() if isinstance(host, bytes) else host
        # A proxy's own address is the operator's choice, and the one that it is told was checked.
        if not self.addresses or (self.proxy is None and dialled not in self.addresses):
            self.wants_more = not self.addresses
            return pycurl.SOCKET_BAD
        if self.proxy is not None:
            self.proxy.watch()
        try:
            return socket.socket(address.family, address.socktype, address.protocol).detach()
        except OSError as error:
            self.fault = OutOfResources() if error.errno in OURS else None
            return pycurl.SOCKET_BAD

    def was_stale(self, code: int) -> bool:
        """Whether a kept connection turned out to be closed already: the receiver has answered nothing."""
        return code in _HANGS_UP and not self.status and not self.handle.getinfo(pycurl.NUM_CONNECTS)

    def result(self, code: int, message: str) -> AttemptResult | OutOfResources:
        """Return what the attempt has come to; `code` is libcurl's, 0 for none."""
        if isinstance(self.fault, OutOfResources):
            return self.fault
        peer = self.handle.getinfo(pycurl.PRIMARY_IP) or None if self.is_added else None
        if peer and self.proxy:
            peer = self.host.behind_proxy
        # A head that is broken after its status changes no verdict: the receiver has the event.
        if not self.final and not (self.status >= 200 and code == _WEIRD_ANSWER and self.fault is None):
            try:
                error, detail = self.fault or self._failure(code, message)
            except ProxyUnavailable as fault:
                return fault
            return AttemptResult(error=error, detail=detail, duration_ms=self.duration_ms(), target_ip=peer)
        hidden = parts_of(self.request.secrets)
        kept = body_of(
            self.body,
            self.request.reply_bytes,
            hidden,
            is_whole=not code and not self.is_cut,
            is_packed=any(name.lower() == "content-encoding" for name, _ in self.headers),
            note=f"body_{self._what_broke(code, message)}" if code and not self.is_cut else "",
        )
        return AttemptResult(
            error=error_of(self.status),
            http_status=self.status,
            detail=kept.note,
            duration_ms=self.duration_ms(),
            target_ip=peer,
            headers=kept_headers(self.headers, hidden),
            body=kept.data,
            body_complete=kept.complete,
        )

    def duration_ms(self) -> int:
        """Milliseconds since the attempt began."""
        return round((monotonic() - self.started) * 1000)

    def _failure(self, code: int, message: str) -> Failure:
        """Return what libcurl's code means, by how far the request had come."""
        ask, phase, said = self.handle.getinfo, self._phase(), message.lower()
        is_open = phase in ("send", "wait")
        if self.proxy and not is_open and ask(pycurl.HTTP_CONNECTCODE) // 100 != 2:
            return self._proxys_failure(self.proxy, code)
        if code == pycurl.E_OPERATION_TIMEDOUT:
            return Failure("timeout", phase) if is_open else Failure(phase, f"{phase}_timeout")
        if code == pycurl.E_COULDNT_CONNECT:
            is_far = ask(pycurl.OS_ERRNO) in UNREACHABLE
            return Failure("connect", "unreachable" if is_far else "refused")
        if code == pycurl.E_PEER_FAILED_VERIFICATION:
            found = CERTIFICATE_FAULTS.get(ask(pycurl.SSL_VERIFYRESULT))
            return Failure("tls", found or "wrong_host")
        if refused := client_fault(message):
            return Failure("tls", refused)
        is_cut_off = code == pycurl.E_SSL_CONNECT_ERROR and any(word in said for word in _CUT_OFF)
        if code in _HANGS_UP or is_cut_off:
            return Failure("reset" if is_open else phase, "reset" if "reset" in said else "closed")
        if code in _OF_TLS:
            return Failure("tls", "failed")
        return Failure("invalid_response", _NOT_HTTP.get(code, "malformed"))

    def _proxys_failure(self, proxy: Proxy, code: int) -> Failure:
        """Return what it means that no tunnel was opened. Raises ProxyUnavailable."""
        status = self.handle.getinfo(pycurl.HTTP_CONNECTCODE)
        if status:
            try:
                proxy.check(status)
            except TunnelRefused as turned:
                return Failure("connect", turned.detail)
        if code == pycurl.E_OPERATION_TIMEDOUT and not proxy.is_silent:
            return Failure("connect", "connect_timeout")
        raise proxy.unavailable()

    def _phase(self) -> str:
        ask = self.handle.getinfo
        if self.was_sent:  # Some versions of libcurl set PRETRANSFER_TIME after a failed handshake too.
            return "send" if ask(pycurl.SIZE_UPLOAD_T) < len(self.request.body) else "wait"
        return "tls" if ask(pycurl.CONNECT_TIME) else "connect"

    def _what_broke(self, code: int, message: str) -> str:
        """Return why a body has no end."""
        if isinstance(self.fault, Failure):
            return self.fault.detail
        if code == pycurl.E_OPERATION_TIMEDOUT:
            return "timeout"
        return "reset" if "reset" in message.lower() else "incomplete"


# What OpenSSL says of a handshake whose connection has ended.
_CUT_OFF: Final = ("reset", "syscall", "eof", "closed")
