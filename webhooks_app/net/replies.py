"""What is kept of a reply: capped while it is read, and made valid text."""

import errno
import http.client
import re
import ssl
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from typing import Any, NamedTuple

from ..core.ssrf import Refused
from ..core.untrusted import HIDDEN, SEARCHED, Part, is_searchable, repeats
from . import sockets
from .guard import ResolutionError
from .proxy import TunnelRefused
from .request import BadRequestError
from .sockets import Budget, TooMuchData


class Failure(NamedTuple):
    """An error code and its detail, as in `AttemptResult`."""

    error: str
    detail: str


# X.509 verification results of OpenSSL (x509_vfy.h).
CERTIFICATE_FAULTS = {
    9: "not_yet_valid",
    10: "expired",
    18: "self_signed",
    19: "self_signed",
    20: "unknown_ca",
    21: "unknown_ca",
    62: "wrong_host",
    64: "wrong_host",
}
# What receivers say of a client certificate, in the names that OpenSSL has for their alerts (RFC 8446, 6.2).
_CLIENT_FAULTS = {
    "certificate_required": "client_certificate_required",
    "certificate_expired": "client_certificate_expired",
    **dict.fromkeys(
        (
            "bad_certificate",
            "unsupported_certificate",
            "certificate_revoked",
            "certificate_unknown",
            "unknown_ca",
            "access_denied",
        ),
        "client_certificate_refused",
    ),
}
_CLOSED = (ssl.SSLEOFError, ssl.SSLZeroReturnError, http.client.RemoteDisconnected)
_RESET = (ConnectionResetError, ConnectionAbortedError, BrokenPipeError)
UNREACHABLE = frozenset({errno.ENETUNREACH, errno.EHOSTUNREACH, errno.ENETDOWN, errno.EADDRNOTAVAIL})
_NOT_OPEN = frozenset({sockets.DNS, sockets.CONNECT, sockets.TLS})


def failure_of(error: BaseException, budget: Budget) -> Failure:
    """Classify what an attempt raised; anything that is no failure of the network is raised again.

    What is in the chain of exceptions decides, then the phase: urllib3 makes a refused connection look like
    a timeout, and a handshake that times out like a read.
    """
    chain = list(_chain(error, budget.foreign))
    for rule in (_of_ours, _of_tls, _of_system, _of_libraries):
        for link in chain:
            failure = rule(link, budget.phase)
            if failure is not None:
                return failure
    raise error


def _chain(error: BaseException, foreign: BaseException | None) -> Iterator[BaseException]:
    seen: set[int] = {id(foreign)}
    waiting: list[object] = [error]
    while waiting:
        link = waiting.pop(0)
        if isinstance(link, BaseException) and id(link) not in seen:
            seen.add(id(link))
            yield link
            waiting += [getattr(link, "reason", None), link.__cause__, link.__context__, *link.args]


def _of_ours(error: BaseException, phase: str) -> Failure | None:
    if isinstance(error, Refused):
        return Failure(error.code, error.rule)
    if isinstance(error, BadRequestError):
        return Failure("invalid_url", error.detail)
    if isinstance(error, ResolutionError):
        return Failure("dns", error.detail)
    if isinstance(error, TunnelRefused):
        return Failure("connect", error.detail)
    return Failure("invalid_response", "too_large") if isinstance(error, TooMuchData) else None


def _of_tls(error: BaseException, phase: str) -> Failure | None:
    if isinstance(error, ssl.SSLCertVerificationError):
        return Failure("tls", CERTIFICATE_FAULTS.get(error.verify_code, f"certificate_{error.verify_code}"))
    if isinstance(error, ssl.SSLError) and not isinstance(error, _CLOSED):
        reason = (getattr(error, "reason", None) or "failed").lower()
        return Failure("tls", client_fault(reason) or reason)
    return None


def client_fault(said: str) -> str | None:
    """Return what a receiver has against our certificate, or that it wants one; None: something else."""
    alert = said.lower().replace(" ", "_").partition("_alert_")[2]
    return next((fault for name, fault in _CLIENT_FAULTS.items() if alert.startswith(name)), None)


def _of_system(error: BaseException, phase: str) -> Failure | None:
    if isinstance(error, TimeoutError):
        return Failure(phase, f"{phase}_timeout") if phase in _NOT_OPEN else Failure("timeout", phase)
    if isinstance(error, ConnectionRefusedError):
        return Failure("connect", "refused")
    if isinstance(error, _CLOSED + _RESET):
        how = "closed" if isinstance(error, _CLOSED) else "reset"
        return Failure(phase if phase in _NOT_OPEN else "reset", how)
    if isinstance(error, http.client.HTTPException):
        return Failure("invalid_response", _what_is_wrong(error))
    if isinstance(error, OSError) and error.errno in UNREACHABLE:
        return Failure("connect", "unreachable")
    return None


def _what_is_wrong(error: http.client.HTTPException) -> str:
    if isinstance(error, http.client.IncompleteRead):
        return "incomplete"
    if isinstance(error, http.client.BadStatusLine | http.client.UnknownProtocol):
        return "bad_status"
    if isinstance(error, http.client.LineTooLong):
        return "line_too_long"
    return "too_many_headers" if type(error) is http.client.HTTPException else "malformed"


def _of_libraries(error: BaseException, phase: str) -> Failure | None:
    """What is left: bare exceptions of the libraries, as tests that mock the adapter raise them."""
    import requests
    import urllib3

    if isinstance(error, requests.ConnectTimeout):
        return Failure("connect", "connect_timeout")
    if isinstance(error, requests.Timeout):
        return Failure("timeout", sockets.WAIT)
    if isinstance(error, requests.exceptions.SSLError):
        return Failure("tls", "failed")
    if isinstance(error, requests.ConnectionError) or type(error) is OSError:
        return Failure(phase if phase in _NOT_OPEN else "reset", "failed")
    if isinstance(error, urllib3.exceptions.HTTPError | OSError | ValueError):
        return Failure("invalid_response", "malformed")
    return None


MAX_HEADERS = 64
# Where all do not fit, long values are cut to this.
MAX_HEADER_VALUE = 512
MAX_HEADER_BYTES = 1_024

# These steer the sender, so they are kept even from a reply with too many headers.
_STEERING = frozenset({"retry-after", "webhook-delivery"})
_CONTROL = re.compile(r"[\x00-\x08\x0a-\x1f\x7f-\x9f]")
_PLAIN = re.compile(f"[\x20-\x7e\t]{{0,{MAX_HEADER_BYTES}}}").fullmatch
_NO_BODY = frozenset({204, 304})
# Headers that are looked at where there are too many to look through.
MAX_STEERING = 4


@dataclass(frozen=True, slots=True)
class Body:
    """The first bytes of a body. `note` names what broke it, "" when nothing did."""

    data: bytes = b""
    complete: bool = True
    note: str = ""


def kept_headers(
    headers: Iterable[tuple[str, str]], hidden: Sequence[Part] = ()
) -> tuple[tuple[str, str], ...]:
    """Return at most 64 rows, 1 kB in all, without what is `hidden`; control characters become U+FFFD."""
    given = tuple(headers)
    if not is_searchable(_size(given), hidden):
        steering = [row for row in given if row[0].lower() in _STEERING and len(row[1]) <= MAX_HEADER_VALUE]
        given = tuple(steering[:MAX_STEERING])
    if hidden:
        given = tuple((_unless_secret(name, hidden), _unless_secret(value, hidden)) for name, value in given)
    if len(given) <= MAX_HEADERS and _PLAIN("".join(name + value for name, value in given)):
        return given
    rows = [(_text(name), _text(value)) for name, value in given]
    if len(rows) > MAX_HEADERS or _size(rows) > MAX_HEADER_BYTES:
        rows = sorted(rows, key=lambda row: row[0].lower() not in _STEERING)[:MAX_HEADERS]
    while _size(rows) > MAX_HEADER_BYTES:
        rows.pop()
    return tuple(rows)


def _unless_secret(text: str, hidden: Sequence[Part]) -> str:
    return HIDDEN if repeats(text.encode(), hidden) else text


def _text(value: str) -> str:
    return _CONTROL.sub("\ufffd", value[:MAX_HEADER_VALUE])


def _size(rows: Sequence[tuple[str, str]]) -> int:
    return sum(len(name) + len(value) for name, value in rows)


def read_body(raw: Any, budget: Budget, kept: int, hidden: Sequence[Part] = ()) -> Body:
    """Return at most `kept` bytes, undecoded; the connection goes back to its pool only at the body's end.

    With something `hidden`, a body is kept only if all of it was read and repeats nothing of that. All others
    look the same: a body that is cut could end within a secret, and a reason would help to guess it.
    A body that breaks or drips never changes the verdict, which is the status.
    """
    budget.start_body()
    data = bytearray()
    complete, note = False, ""
    try:
        complete = _read(raw, data, max(kept, SEARCHED) if kept and hidden else kept, budget)
    except Exception as error:
        failure = failure_of(error, budget)
        note = f"body_{failure.detail if failure.error == 'invalid_response' else failure.error}"
    finally:
        if not complete:
            raw.close()
        raw.release_conn()
    return body_of(
        data, kept, hidden, is_whole=complete, is_packed="content-encoding" in raw.headers, note=note
    )


def body_of(
    data: bytearray, kept: int, hidden: Sequence[Part], *, is_whole: bool, is_packed: bool, note: str
) -> Body:
    """Return what is kept of the bytes that were read."""
    if hidden and (not is_whole or is_packed or repeats(bytes(data), hidden)):
        return Body(HIDDEN.encode()[:kept], complete=False)
    return Body(bytes(data[:kept]), is_whole and len(data) <= kept, note)


def _read(raw: Any, data: bytearray, kept: int, budget: Budget) -> bool:
    if raw.status < 200 or (raw.status in _NO_BODY and "transfer-encoding" in raw.headers):
        raw.close()  # RFC 9112 6.3: there is no body, whatever the headers say, and nothing to go on with
        return True
    while len(data) < kept:
        chunk = raw.read1(kept - len(data), decode_content=False)
        if not chunk:
            return True
        data += chunk
        budget.step()
    return bool(kept and raw.length_remaining == 0)
