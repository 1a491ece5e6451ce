"""What a transport is asked for, and the request that it sends."""

import re
from dataclasses import dataclass, field
from functools import lru_cache

from .. import __version__
from ..core.headers import OF_TRANSPORT
from ..core.ssrf import Rules

StaticHosts = tuple[tuple[str, tuple[str, ...]], ...]


@dataclass(frozen=True, slots=True)
class NetOptions:
    """Limits of one process's outgoing requests. Times in seconds, sizes in bytes.

    rules: what the guard admits.
    static_hosts: (name, addresses) pairs; "*.suffix" covers everything under the suffix. Such names
        skip DNS and the rules about names; the address rules still decide.
    ca_bundle: PEM file or folder of hashed certificates used instead of certifi's bundle.
    pools: hosts whose idle connections are kept; the least recently used one makes room.
    per_host: idle connections kept for one host.
    dns_timeout: longest wait for a look-up, within the attempt's total time.
    body_timeout: longest wait for the body once the status is known; the status is the verdict.
    max_wire: most bytes received in one attempt, status line and headers included.
    transport: `auto`, `curl` or `requests`.
    proxy: URL of the proxy that all requests leave through.
    conn_max_age: a kept connection older than this is not used again, so that DNS changes are followed.
    """

    rules: Rules = field(default_factory=Rules)
    static_hosts: StaticHosts = ()
    ca_bundle: str | None = None
    pools: int = 100
    per_host: int = 32
    dns_timeout: float = 5.0
    body_timeout: float = 5.0
    max_wire: int = 131_072
    conn_max_age: float = 60.0
    transport: str = "requests"
    proxy: str | None = field(default=None, repr=False)


@dataclass(frozen=True, slots=True)
class Certificates:
    """What one receiver wants in the handshake, each as PEM text; "" for the usual.

    own: the certificate that we present, and those between it and its authority.
    key: its private key.
    trusted: whom the receiver's certificate has to be from, instead of the public authorities.
    """

    own: str = ""
    key: str = field(default="", repr=False)
    trusted: str = ""


@dataclass(slots=True)
class Request:
    """One request. Times in seconds, sizes in bytes. (A frozen one would take three times as long to make.)

    headers: rows as sent. Host, Content-Length and Accept-Encoding belong to the transport; names that
        would change the framing, and cookies, are refused. User-Agent is added when absent.
    connect_timeout: for the TCP connection and the TLS handshake together.
    total_timeout: for everything, from the look-up to the last byte that is read.
    reply_bytes: how much of the reply's body is kept; no more is read, unless there are secrets.
    secrets: values that no kept reply may repeat, so that up to 8 KiB are read to look for them.
    owner: whose webhook it is; a receiver whose handshake costs too much closes TLS to its owner for a while.
    certificates: what this receiver wants in the handshake.
    """

    url: str
    headers: tuple[tuple[str, str], ...] = field(repr=False)
    body: bytes = field(repr=False)
    connect_timeout: float
    total_timeout: float
    reply_bytes: int
    method: str = "POST"
    secrets: tuple[str, ...] = field(default=(), repr=False)
    owner: str = ""
    certificates: Certificates | None = None


USER_AGENT = f"django-webhooks-app/{__version__}"
_METHOD = re.compile(r"[A-Z]{1,16}")
_NAME = re.compile(r"[A-Za-z0-9!#$%&'*+.^_`|~-]+")


class BadRequestError(Exception):
    """A request that must not be sent. `detail`: "method" or "header"."""

    def __init__(self, detail: str) -> None:
        super().__init__(detail)
        self.detail = detail


@lru_cache(maxsize=4_096)
def _checked_name(name: str) -> str:
    """Return the name of a header in small letters. Raises BadRequestError for what is none."""
    if not _NAME.fullmatch(name):
        raise BadRequestError("header")
    return name.lower()


def checked_headers(request: Request) -> dict[str, str]:
    """Return the headers of a request but for its length. Raises BadRequestError.

    Header rows keep their order and case. Names are tokens and values visible ASCII (RFC 9110 5.1, 5.5):
    the library below would send folded lines and raw bytes. A repeated name is refused.
    """
    if not _METHOD.fullmatch(request.method):
        raise BadRequestError("method")
    values = "".join([value for _, value in request.headers])
    if not (values.isascii() and values.isprintable()):
        raise BadRequestError("header")
    names = set()
    for name, value in request.headers:
        if value != value.strip(" "):
            raise BadRequestError("header")
        names.add(_checked_name(name))
    if len(names) < len(request.headers) or names & OF_TRANSPORT:
        raise BadRequestError("header")
    headers = dict(request.headers)
    if "user-agent" not in names:
        headers["User-Agent"] = USER_AGENT
    headers["Accept-Encoding"] = "identity"
    return headers
