"""Recognize the faults of the sending machine, which must never be recorded as a receiver's failure.

Such a fault raises OutOfResources. A worker then releases the delivery without an attempt.
"""

import errno
import logging
import socket
from typing import Final

from ..exceptions import OutOfResources
from ..runtime.logs import LogLimiter

logger = logging.getLogger("webhooks_app.net")

# These errors mean that this machine has run out of file descriptors, buffers, memory or disk space.
RESOURCE_ERRNOS: Final = frozenset({errno.EMFILE, errno.ENFILE, errno.ENOBUFS, errno.ENOMEM, errno.ENOSPC})

_log_limiter = LogLimiter()


class GreenThreadsError(OutOfResources, RuntimeError):
    """Nothing was sent because gevent or eventlet has patched the sockets."""


def report_local_fault(cause: object) -> OutOfResources:
    """Log the cause for the operator, at most once a minute, and return the exception to raise."""
    if _log_limiter.allow():
        logger.error("A request could not be sent because of a problem on this machine: %s", cause)
    return OutOfResources("a problem on the server prevents new connections; see the server's log")


def open_datagram_socket(family: int = socket.AF_INET) -> socket.socket:
    """Open a datagram socket. Raises OutOfResources, or OSError if this machine lacks the address family."""
    try:
        return socket.socket(family, socket.SOCK_DGRAM)
    except OSError as error:
        if error.errno == errno.EAFNOSUPPORT:
            raise
        raise report_local_fault(error) from error


def is_resource_error(error: BaseException) -> bool:
    """Return whether an exception means that this machine lacks a resource."""
    return isinstance(error, MemoryError) or (isinstance(error, OSError) and error.errno in RESOURCE_ERRNOS)


def is_out_of_ports(error_number: int | None, address: str) -> bool:
    """Return whether a connection failed for lack of a local port.

    For an IPv6 address, the same error usually means that this machine has no IPv6.
    """
    return error_number == errno.EADDRNOTAVAIL and ":" not in address


def has_green_sockets() -> bool:
    """Return whether gevent or eventlet has patched the sockets.

    The timeouts of their sockets restart at each step of a handshake or read, so a slow receiver could hold
    a request indefinitely.
    """
    return socket.socket.__module__.startswith(("gevent", "eventlet"))


def reject_green_sockets() -> None:
    """Raise GreenThreadsError if this process cannot send requests."""
    if has_green_sockets():
        error = GreenThreadsError("requests cannot be sent under gevent or eventlet: use prefork or threads")
        report_local_fault(error)
        raise error
