"""The state, libcurl callbacks and error classification for one request of the `curl` transport."""

import re
import socket
from collections.abc import Callable
from dataclasses import replace
from math import inf
from time import monotonic
from typing import Any, Final

import pycurl

from ..core.addresses.ssrf import Target
from ..core.retries.interruptions import discount_interruption
from ..core.retries.retry import get_status_error
from ..core.states import AttemptResult
from ..core.text.untrusted import MAX_SEARCH_BYTES, get_secret_fragments
from ..exceptions import OutOfResources
from .hosts import Group, HostState
from .interruptions import InterruptionClock, measure_interruption
from .local_faults import RESOURCE_ERRNOS, is_out_of_ports, report_local_fault
from .proxy import UNREACHABLE_STATUSES, Proxy, TunnelRefused, format_host
from .request import Certificates, NetOptions, Request
from .responses import (
    UNREACHABLE_ERRNOS,
    Failure,
    classify_certificate_error,
    classify_tls_alert,
    sanitize_body,
    sanitize_headers,
)
from .sockets import MIN_CHARGE_BYTES

# Called with the attempt's result, or with OutOfResources if the request could not be sent.
ResultCallback = Callable[[AttemptResult | OutOfResources], None]

MAX_HEADERS: Final = 100
MAX_LINE_BYTES: Final = 65_536
# A larger body does not fit into libcurl's upload buffer.
_SMALL_BODY_BYTES: Final = 16_384
_STATUS_LINE = re.compile(rb"HTTP/(?:1\.[0-9]|2|3) ([1-9][0-9]{2})(?: [^\r\n]*)?\r?\n")
# pycurl has no constants for these error codes.
_STREAM_RESET: Final = 92
_TOO_LARGE: Final = 100
_DISCONNECT_ERRORS: Final = frozenset(
    {
        pycurl.E_GOT_NOTHING,
        pycurl.E_RECV_ERROR,
        pycurl.E_SEND_ERROR,
        pycurl.E_HTTP2,
        pycurl.E_ABORTED_BY_CALLBACK,
        _STREAM_RESET,
    }
)
# CERTPROBLEM and CACERT_BADFILE mean that OpenSSL cannot load the client certificate or the CA certificates.
_TLS_ERRORS: Final = frozenset(
    {pycurl.E_SSL_CONNECT_ERROR, pycurl.E_SSL_CERTPROBLEM, pycurl.E_SSL_CACERT_BADFILE}
)
_PROTOCOL_ERRORS: Final = {pycurl.E_UNSUPPORTED_PROTOCOL: "bad_status", _TOO_LARGE: "too_large"}


class Transfer:
    """A libcurl handle and the state of its current request. Instances are reused.

    Attributes:
        addresses: The addresses validated for this request. Empty if the DNS lookup was skipped because a
            connection was expected to be reused.
        needs_connection: libcurl was denied a connection, either because no address has been validated or
            because it was about to repeat the request.
        is_waiting: The request waits for a connection that another request of its group is opening.
        wait_ends_at: When the request stops waiting for such connections, or infinity until it first does.
        generation: The group's generation when the request was passed to libcurl.
        on_headers: Called when the response headers are complete.
        applied_settings: The option values that are already set on the handle.
        serial: A counter that increases when a request starts or finishes. A deadline or DNS result that
            carries an older value belongs to an earlier request, and is ignored.
        is_added: The handle has been added to the multi handle, so libcurl is processing the request.
        on_result: Called with the result of the request.
        is_retry: The request is being sent again, on a new connection.
        is_downgraded: The request is being sent again over HTTP/1.1.
        tunnel_address: The IP address at the other end of the proxy's tunnel.
        was_delayed: The loop was interrupted before the request had been sent completely.
        was_sent: The request has been sent. While this is true, libcurl's automatic retries are aborted,
            because libcurl would otherwise resend the request on every idle connection.
    """

    __slots__ = (
        "addresses",
        "applied_settings",
        "body",
        "bytes_left",
        "clock",
        "deadline",
        "failure",
        "generation",
        "group",
        "handle",
        "header_lines",
        "headers",
        "headers_complete",
        "host",
        "interruption_offset",
        "is_added",
        "is_downgraded",
        "is_retry",
        "is_truncated",
        "is_waiting",
        "lookup_ends_at",
        "max_body_bytes",
        "needs_connection",
        "on_headers",
        "on_result",
        "proxy",
        "request",
        "serial",
        "started",
        "status",
        "target",
        "tunnel_address",
        "wait_ends_at",
        "was_delayed",
        "was_moved",
        "was_sent",
    )

    def __init__(
        self, on_headers: Callable[[Transfer], None], proxy: Proxy | None, clock: InterruptionClock
    ) -> None:
        self.handle, self.serial, self.is_added = pycurl.Curl(), 0, False
        self.on_headers, self.proxy = on_headers, proxy
        self.clock = clock
        self.request: Request
        self.on_result: ResultCallback
        self.target: Target
        self.host: HostState
        self.group: Group
        self.is_waiting = False
        self.header_lines: list[str] = []
        self.applied_settings: tuple[str, str, float, bool, int, int, int] | None = None
        self.generation = 0

    def begin(self, request: Request, on_result: ResultCallback, options: NetOptions) -> None:
        """Initialize the state for a new request."""
        self.serial += 1
        self.request, self.on_result, self.started = request, on_result, monotonic()
        self.bytes_left, self.max_body_bytes = options.max_response_bytes, request.reply_bytes
        if request.secrets and self.max_body_bytes:
            self.max_body_bytes = max(self.max_body_bytes, MAX_SEARCH_BYTES)
        self.deadline = self.started + request.total_timeout
        self.interruption_offset = self.clock.read()
        self.was_delayed = False
        self.is_retry = False
        self.is_downgraded = False
        self.wait_ends_at = inf
        self.lookup_ends_at = 0.0
        self.was_moved = False  # To another group, after its own could not connect.
        self.addresses: tuple[str, ...] = ()
        self.tunnel_address = ""
        self.reset_for_retry()

    def prepare_restart(self, code: int) -> bool:
        """Return whether to start again after libcurl's error `code`, and if so, choose how.

        - An unsent request gets a DNS lookup if it had none, or the next address that a proxy could reach.
        - A request whose reused connection was closed is repeated on a new connection.
        - On a new connection, libcurl asks to repeat a request only if an HTTP/2 server has declined to
          process it (RFC 9113 8.7). The request is then repeated once over HTTP/1.1.
        """
        if not self.was_sent:
            if self.proxy and self.handle.getinfo(pycurl.HTTP_CONNECTCODE) in UNREACHABLE_STATUSES:
                self.addresses = self.addresses[1:]
                return bool(self.addresses)
            return self.needs_connection
        if self.status or self.is_downgraded:
            return False
        if self.is_retry or self.handle.getinfo(pycurl.NUM_CONNECTS):
            self.is_downgraded = self.needs_connection
            self.is_retry = True
            return self.is_downgraded
        self.is_retry = self.needs_connection or code in _DISCONNECT_ERRORS
        return self.is_retry

    def reset_for_retry(self) -> None:
        """Clear the response so that the request can be sent again before its original deadline."""
        self.was_sent = False
        self.status, self.headers_complete, self.is_truncated, self.needs_connection = 0, False, False, False
        self.headers: list[tuple[str, str]] = []
        self.body = bytearray()
        self.failure: Failure | OutOfResources | None = None

    @property
    def uses_http1(self) -> bool:
        """Whether the request must not use HTTP/2."""
        return self.is_downgraded or self.host.needs_http1

    def configure_handle(self) -> None:
        """Set the libcurl options for the request."""
        request = self.request
        target = self.target
        group = self.group
        setopt = self.handle.setopt
        if self.addresses:
            addresses = ",".join(map(format_host, self.addresses))
            setopt(pycurl.RESOLVE, [f"{target.host}:{target.port}:{addresses}"])
            group.address = self.addresses[0]
        version = pycurl.CURL_HTTP_VERSION_1_1 if self.uses_http1 else pycurl.CURL_HTTP_VERSION_2TLS
        self.generation = group.generation
        # Setting options takes time, and consecutive requests usually have the same values.
        settings = (
            request.url,
            request.method,
            request.connect_timeout,
            self.is_retry,
            version,
            self.generation,
            group.number,
        )
        if self.applied_settings != settings:
            self.applied_settings = settings
            setopt(pycurl.URL, target.url)
            setopt(pycurl.CUSTOMREQUEST, request.method)
            setopt(pycurl.FRESH_CONNECT, int(self.is_retry))
            setopt(pycurl.HTTP_VERSION, version)
            setopt(pycurl.SSL_CIPHER_LIST, group.format_ciphers())
            setopt(pycurl.CONNECTTIMEOUT_MS, int(request.connect_timeout * 1000) or 1)
        if self.proxy:
            # Reused connections need this too, because libcurl matches them by tunnel address.
            self.tunnel_address = group.address
            address = f"{format_host(self.tunnel_address)}:{target.port}"
            setopt(pycurl.CONNECT_TO, [f"{target.host}:{target.port}:{address}"])
        if request.certificates is not None:
            self._set_certificates(request.certificates)
        setopt(pycurl.HTTPHEADER, self.header_lines)
        setopt(pycurl.POSTFIELDS, request.body)

    def count_unsent_bytes(self) -> int:
        """Return how much of the body is left to send, or 0 if the body is small."""
        size = len(self.request.body)
        if size <= _SMALL_BODY_BYTES:
            return 0
        # Until the request is sent, the handle still has the figures of its previous request.
        return size - int(self.handle.getinfo(pycurl.SIZE_UPLOAD_T)) if self.was_sent else size

    def drop_large_body(self) -> None:
        """Forget a finished request's body if it is large, because an idle handle may never be used again."""
        if len(self.request.body) > _SMALL_BODY_BYTES:
            self.request = replace(self.request, body=b"")
            self.handle.setopt(pycurl.POSTFIELDS, b"")

    def _set_certificates(self, certificates: Certificates) -> None:
        """Set the endpoint's client certificate and trusted CA certificates."""
        if certificates.own:
            self.handle.setopt(pycurl.SSLCERT_BLOB, certificates.own)
            self.handle.setopt(pycurl.SSLKEY_BLOB, certificates.key)
        if certificates.trusted:
            self.handle.unsetopt(pycurl.CAPATH)  # Otherwise, the directory would also be trusted.
            self.handle.setopt(pycurl.CAINFO_BLOB, certificates.trusted)

    def before_sending(self) -> int:
        """Allow libcurl to send the request once before its deadline, and abort its automatic retries."""
        if self.was_sent:
            self.needs_connection = True
            return pycurl.PREREQFUNC_ABORT
        self.was_delayed = bool(measure_interruption(self.clock, self.interruption_offset))
        if monotonic() >= self.deadline:  # The lease may have expired, so another worker may be sending.
            self.failure = Failure("connect", "connect_timeout")
            return pycurl.PREREQFUNC_ABORT
        self.was_sent = True
        return pycurl.PREREQFUNC_OK

    def on_header_line(self, line: bytes) -> int | None:
        """Handle a status, header or trailer line. Returning 0 aborts the transfer."""
        self.bytes_left -= max(len(line), MIN_CHARGE_BYTES)
        if self.bytes_left < 0:
            return self._abort("too_large")
        if self.headers_complete:
            return None
        if not self.status:
            match = _STATUS_LINE.fullmatch(line)
            if match is None:
                return self._abort("bad_status")
            self.status = int(match[1])
        elif line in (b"\r\n", b"\n"):
            if 100 <= self.status <= 199 and self.status != 101:  # Skip an interim response (RFC 9110 15.2).
                self.status, self.headers = 0, []
            else:
                self.headers_complete = True
                self.on_headers(self)
        elif len(line) > MAX_LINE_BYTES:
            return self._abort("line_too_long")
        elif len(self.headers) == MAX_HEADERS:
            return self._abort("too_many_headers")
        else:
            name, _, value = line.decode("latin-1").partition(":")
            self.headers.append((name, value.strip(" \t\r\n").replace("\r", " ")))
        return None

    def on_body_chunk(self, data: bytes) -> int | None:
        """Handle a chunk of the body. Returning 0 aborts the transfer once enough has been read."""
        self.bytes_left -= max(len(data), MIN_CHARGE_BYTES)
        if self.bytes_left < 0:
            return self._abort("too_large")
        free_bytes = self.max_body_bytes - len(self.body)
        self.body += data[:free_bytes] if len(data) > free_bytes else data
        if len(data) > free_bytes:
            self.is_truncated = True
            return 0
        return None

    def _abort(self, reason: str) -> int:
        self.failure = Failure("invalid_response", reason)
        return 0

    def open_socket(self, address: Any) -> int:
        """Open a socket for libcurl, but only for an address that was validated for this request."""
        host, *_ = address.addr
        ip = host.decode() if isinstance(host, bytes) else host
        # With a proxy, `ip` is not checked, because it is the proxy's address and comes from the settings.
        # The address that the proxy connects to has already been validated.
        self.needs_connection = self.was_sent or not self.addresses
        if self.needs_connection or (self.proxy is None and ip not in self.addresses):
            return pycurl.SOCKET_BAD
        if self.proxy is not None:
            self.proxy.schedule_probe()
        try:
            return socket.socket(address.family, address.socktype, address.protocol).detach()
        except OSError as error:
            self.failure = report_local_fault(error) if error.errno in RESOURCE_ERRNOS else None
            return pycurl.SOCKET_BAD

    def result(self, code: int, message: str) -> AttemptResult | OutOfResources:
        """Return the attempt's result. `code` is libcurl's error code, or 0 on success."""
        result = self._build_result(code, message)
        interrupted_seconds = measure_interruption(self.clock, self.interruption_offset)
        if not interrupted_seconds or isinstance(result, OutOfResources):
            return result
        was_delayed = self.was_delayed or not self.is_fully_sent
        return discount_interruption(
            result, interrupted_seconds, was_delayed=was_delayed, timeout=self.request.total_timeout
        )

    @property
    def is_fully_sent(self) -> bool:
        """Whether only the response is outstanding."""
        return self.is_added and self._get_phase() == "wait"

    def has_invalid_headers(self, code: int) -> bool:
        """Return whether libcurl's error `code` ended an HTTP/2 response within its headers."""
        return bool(self.status) and not self.headers_complete and code in (_STREAM_RESET, pycurl.E_HTTP2)

    def _build_result(self, code: int, message: str) -> AttemptResult | OutOfResources:
        if isinstance(self.failure, OutOfResources):
            return self.failure
        peer = self.handle.getinfo(pycurl.PRIMARY_IP) or None if self.is_added else None
        if peer and self.proxy:
            peer = self.tunnel_address
        # A final status shows that the receiver has handled the event. It determines the outcome even if the
        # headers after it are invalid or incomplete, but not if they exceed a limit.
        exceeds_limit = self.failure is not None or code in (_TOO_LARGE, pycurl.E_OUT_OF_MEMORY)
        if not self.headers_complete and (self.status < 200 or exceeds_limit):
            try:
                error, detail = self.failure or self._classify_error(code, message)
            except OutOfResources as failure:
                return failure
            return AttemptResult(error=error, detail=detail, duration_ms=self.duration_ms(), target_ip=peer)
        secrets = get_secret_fragments(self.request.secrets) if self.request.secrets else []
        headers = sanitize_headers(self.headers, secrets)
        body = sanitize_body(
            self.body,
            self.request.reply_bytes,
            secrets,
            headers,
            is_complete=self.headers_complete and not code and not self.is_truncated,
            is_compressed=bool(secrets)
            and any(name.lower() == "content-encoding" for name, _ in self.headers),
            error_detail=f"body_{self._describe_body_error(code, message)}"
            if (code or not self.headers_complete) and not self.is_truncated
            else "",
        )
        return AttemptResult(
            error=get_status_error(self.status),
            http_status=self.status,
            detail=body.error_detail,
            duration_ms=self.duration_ms(),
            target_ip=peer,
            headers=headers,
            body=body.data,
            body_complete=body.complete,
            withheld_body=body.withheld,
        )

    def duration_ms(self) -> int:
        """Return the milliseconds since the attempt started."""
        return round((monotonic() - self.started) * 1000)

    def _classify_error(self, code: int, message: str) -> Failure:
        """Classify a libcurl error according to the phase in which it occurred. Raises OutOfResources."""
        if self.was_sent and self.needs_connection:  # `code` is the result of blocking libcurl's repeat.
            return Failure("reset", "closed")
        if self._is_local_fault(code):
            raise report_local_fault(message)
        getinfo, phase, lowercase_message = self.handle.getinfo, self._get_phase(), message.lower()
        is_connected = phase in ("send", "wait")
        if self.proxy and not is_connected and getinfo(pycurl.HTTP_CONNECTCODE) // 100 != 2:
            return self._classify_tunnel_error(self.proxy, code)
        if code == pycurl.E_OPERATION_TIMEDOUT:
            return Failure("timeout", phase) if is_connected else Failure(phase, f"{phase}_timeout")
        if code == pycurl.E_COULDNT_CONNECT:
            is_unreachable = getinfo(pycurl.OS_ERRNO) in UNREACHABLE_ERRNOS
            return Failure("connect", "unreachable" if is_unreachable else "refused")
        if code == pycurl.E_PEER_FAILED_VERIFICATION:
            # libcurl checks the host name itself. OpenSSL's result is then 0 (valid) or 1 (unspecified).
            result = getinfo(pycurl.SSL_VERIFYRESULT)
            return classify_certificate_error(result) if result > 1 else Failure("tls", "wrong_host")
        if alert := classify_tls_alert(message):
            return Failure("tls", alert)
        is_disconnected = code == pycurl.E_SSL_CONNECT_ERROR and any(
            word in lowercase_message for word in _DISCONNECT_WORDS
        )
        if code in _DISCONNECT_ERRORS or is_disconnected:
            return Failure(
                "reset" if is_connected else phase, "reset" if "reset" in lowercase_message else "closed"
            )
        if code in _TLS_ERRORS:
            return Failure("tls", "failed")
        return Failure("invalid_response", _PROTOCOL_ERRORS.get(code, "malformed"))

    def _is_local_fault(self, code: int) -> bool:
        if self.was_sent:  # Some versions of libcurl report an oversized response as a lack of memory.
            return False
        if code == pycurl.E_SSL_CACERT_BADFILE:
            return not (self.request.certificates and self.request.certificates.trusted)
        if code == pycurl.E_COULDNT_CONNECT:
            number = self.handle.getinfo(pycurl.OS_ERRNO)
            has_no_port = [is_out_of_ports(number, address) for address in self.addresses]
            return number in RESOURCE_ERRNOS or (bool(has_no_port) and all(has_no_port))
        return code in (pycurl.E_OUT_OF_MEMORY, pycurl.E_FAILED_INIT)

    def _classify_tunnel_error(self, proxy: Proxy, code: int) -> Failure:
        """Classify a failure to open a tunnel. Raises ProxyUnavailable if the proxy itself has failed."""
        status = self.handle.getinfo(pycurl.HTTP_CONNECTCODE)
        if status:
            try:
                proxy.check_status(status)
            except TunnelRefused as error:
                return Failure("connect", error.detail)
        if code == pycurl.E_OPERATION_TIMEDOUT and not proxy.is_unresponsive:
            return Failure("connect", "connect_timeout")
        raise proxy.report_unavailable()

    def _get_phase(self) -> str:
        getinfo = self.handle.getinfo
        if self.was_sent:  # Some versions of libcurl set PRETRANSFER_TIME after a failed handshake too.
            return "send" if getinfo(pycurl.SIZE_UPLOAD_T) < len(self.request.body) else "wait"
        return "tls" if getinfo(pycurl.CONNECT_TIME) else "connect"

    def _describe_body_error(self, code: int, message: str) -> str:
        """Return the error detail for an incomplete body."""
        if isinstance(self.failure, Failure):
            return self.failure.detail
        if code == pycurl.E_OPERATION_TIMEDOUT:
            return "timeout"
        return "reset" if "reset" in message.lower() else "incomplete"


# OpenSSL's message contains one of these words if the connection was closed during the handshake.
_DISCONNECT_WORDS: Final = ("reset", "syscall", "eof", "closed")
