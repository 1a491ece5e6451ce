"""Which library sends the requests: libcurl where it is installed and able, else `requests`."""

import os
import select
import socket
from functools import cache
from importlib.util import find_spec
from typing import TYPE_CHECKING, Final, Protocol

from ..core.states import AttemptResult
from .request import NetOptions, Request
from .tls import client_context

if TYPE_CHECKING:
    from .curl import Loop

AUTO, CURL, REQUESTS = "auto", "curl", "requests"
NOT_INSTALLED: Final = "pycurl is not installed"
NO_EPOLL: Final = "it needs epoll, which only Linux has"
# The first libcurl that keeps what it has read of a CA bundle, and lets addresses be checked by socket.
OLDEST: Final = (7, 87, 0)


class Transport(Protocol):
    """Sends one request and waits for its answer; thread-safe."""

    def post(self, request: Request) -> AttemptResult:
        """Return the result, whatever the network does. Raises OutOfResources when nothing could be sent."""

    def close(self) -> None:
        """Close the idle connections. The transport stays usable."""


@cache
def curl_lacks() -> str:
    """Return why libcurl cannot be used here; "" when it can."""
    if find_spec("pycurl") is None:
        return NOT_INSTALLED
    if not hasattr(select, "epoll"):
        return NO_EPOLL
    try:
        import pycurl
    except ImportError as error:  # such as a libcurl that has another TLS library than it was built with
        return f"pycurl cannot be imported: {error}"
    found = pycurl.version_info()
    version = tuple(int(part) for part in found[1].split("-")[0].split("."))
    if version < OLDEST:
        return f"libcurl is {found[1]}, and must be {'.'.join(map(str, OLDEST))} or newer"
    if not found[5].startswith("OpenSSL"):
        return f"libcurl uses {found[5] or 'no TLS library'}, and must use OpenSSL"
    # A project can have an older pycurl than the extra requires, for example for Celery's SQS transport.
    return "" if hasattr(pycurl, "ACTIVESOCKET") else "pycurl is too old; install version 7.46 or newer"


def uses_curl(options: NetOptions) -> bool:
    """Whether requests go by libcurl; where it cannot be used `requests` sends them, and a check says why."""
    if options.transport == REQUESTS or curl_lacks():
        return False
    import pycurl

    # Given only a directory of certificates, libcurl before 8.24 can also load its built-in CA file.
    return pycurl.version_info()[2] >= 0x08_18_00 or not os.path.isdir(options.ca_bundle or "")


def build_transport(options: NetOptions) -> Transport:
    """Return the transport for these options.

    Raises OSError when the CA bundle cannot be read, and RuntimeError where gevent or eventlet replaced the
    sockets: theirs wait for each step of a handshake or read anew, so a dripping receiver is not bounded.
    """
    if socket.socket.__module__.startswith(("gevent", "eventlet")):
        raise RuntimeError("webhooks cannot be sent from a gevent or eventlet worker: use prefork or threads")
    if "https" in options.rules.schemes:
        client_context(options.ca_bundle)
    if uses_curl(options):
        from .curl import CurlTransport

        return CurlTransport(options)
    from .http import HttpTransport

    return HttpTransport(options)


def build_loop(options: NetOptions) -> "Loop | None":
    """Return a loop for any number of requests in one thread; None where `requests` sends them."""
    if not uses_curl(options):
        return None
    from .curl import Loop

    return Loop(options)
