"""The request and the network options that the `curl` and `requests` transports share."""

import re
from dataclasses import dataclass, field
from functools import lru_cache

from .. import __version__
from ..core.addresses.ssrf import Rules
from ..core.http.headers import TRANSPORT_HEADERS

StaticHosts = tuple[tuple[str, tuple[str, ...]], ...]


@dataclass(frozen=True, slots=True)
class NetOptions:
    """Options for a process's outgoing requests. Times are in seconds and sizes in bytes.

    Attributes:
        rules: The SSRF rules.
        static_hosts: `(name, addresses)` pairs. `*.suffix` matches all subdomains. These names skip DNS and
            the host name rules, but their addresses are still validated.
        ca_bundle: A PEM file or a directory of hashed certificates that replaces certifi's bundle.
        pools: The maximum number of hosts for which idle connections are kept. Beyond this number, the
            connections of the least recently used host are closed.
        per_host: The maximum number of idle connections per host.
        dns_timeout: The timeout for a DNS lookup, which counts toward the total timeout.
        body_timeout: The timeout for reading the body after the status has arrived.
        max_response_bytes: The maximum size of a response, including the status line and the headers.
        conn_max_age: A connection that is older than this is not reused, so that DNS changes take effect.
        transport: `auto`, `curl` or `requests`.
        proxy: The URL of the proxy for all requests.
    """

    rules: Rules = field(default_factory=Rules)
    static_hosts: StaticHosts = ()
    ca_bundle: str | None = None
    pools: int = 100
    per_host: int = 32
    dns_timeout: float = 5.0
    body_timeout: float = 5.0
    max_response_bytes: int = 131_072
    conn_max_age: float = 60.0
    transport: str = "requests"
    proxy: str | None = field(default=None, repr=False)


@dataclass(frozen=True, slots=True)
class Certificates:
    """An endpoint's TLS credentials as PEM strings. An empty string selects the default.

    Attributes:
        own: The client certificate, followed by its intermediate certificates.
        key: The private key of the client certificate.
        trusted: The CA certificates to trust instead of the public certificate authorities.
    """

    own: str = ""
    key: str = field(default="", repr=False)
    trusted: str = ""


@dataclass(slots=True)
class Request:
    """An outgoing request. Times are in seconds and sizes in bytes.

    The class is not frozen because that would make it three times slower to instantiate.

    Attributes:
        headers: `(name, value)` pairs. The transport sets Host, Content-Length, Accept-Encoding and a default
            User-Agent. Cookies and headers that affect framing are rejected.
        connect_timeout: The combined timeout for the TCP connection and the TLS handshake.
        total_timeout: The timeout from the DNS lookup to the last byte of the response.
        reply_bytes: How much of the response body to read and store.
        secrets: Values that must not appear in a stored response. Up to 8 KiB of the body are read to search
            for these values.
        owner: The endpoint owner (a tenant, a partner or the platform). If the handshake uses too much CPU
            time, new TLS connections are temporarily blocked for all endpoints of this owner.
        certificates: The endpoint's TLS credentials.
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
    """The request is invalid and must not be sent. `detail` is "method" or "header"."""

    def __init__(self, detail: str) -> None:
        super().__init__(detail)
        self.detail = detail


@lru_cache(maxsize=4_096)
def _validate_names(method: str, names: tuple[str, ...]) -> frozenset[str]:
    """Return header names in lowercase. Raises BadRequestError if the method or a name is invalid."""
    if not _METHOD.fullmatch(method):
        raise BadRequestError("method")
    lowercase_names = frozenset(name.lower() for name in names)
    if (
        not all(map(_NAME.fullmatch, names))
        or len(lowercase_names) < len(names)
        or lowercase_names & TRANSPORT_HEADERS
    ):
        raise BadRequestError("header")
    return lowercase_names


def prepare_headers(request: Request) -> dict[str, str]:
    """Validate a request and return its headers, except for Content-Length. Raises BadRequestError.

    The order and case of the headers are preserved. Names must be unique tokens, and values must be printable
    ASCII (RFC 9110 5.1, 5.5). This function checks both rules because the HTTP libraries would send line
    breaks and raw bytes unchanged.
    """
    headers = dict(request.headers)
    lowercase_names = _validate_names(request.method, tuple(headers))
    joined_values = "".join(headers.values())
    if len(headers) < len(request.headers) or not (joined_values.isascii() and joined_values.isprintable()):
        raise BadRequestError("header")
    if " " in joined_values and any(value != value.strip(" ") for value in headers.values()):
        raise BadRequestError("header")
    if "user-agent" not in lowercase_names:
        headers["User-Agent"] = USER_AGENT
    headers["Accept-Encoding"] = "identity"
    return headers
