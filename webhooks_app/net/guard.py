"""From a URL to addresses that may be dialled, or a typed refusal.

The check that counts happens at connect time, once for each new connection, and only an address that
passed it is dialled; the check at registration is early feedback (R13).
"""

import os
import socket
import threading
from collections.abc import Iterable
from concurrent.futures import Future
from functools import lru_cache
from ipaddress import ip_address
from typing import TYPE_CHECKING, NamedTuple

from ..core.ssrf import Refused, Target, check_addresses, check_name, is_admitted, parse_url, rules_for
from ..exceptions import OutOfResources
from .request import NetOptions, StaticHosts

if TYPE_CHECKING:
    import pycares


def target_of(url: str, options: NetOptions) -> Target:
    """Check grammar, port and name; a name in `static_hosts` skips the name rules. Raises Refused."""
    target = parse_url(url, options.rules)
    if static_addresses(target.host, options.static_hosts) is None:
        check_name(target.host, options.rules)
    return target


def check_registration(url: str, options: NetOptions) -> Target:
    """Early feedback when an endpoint is created or changed: grammar, name, then its present addresses.

    Raises Refused, or ResolutionError when the name does not resolve within `dns_timeout`.
    """
    target = target_of(url, options)
    verified_addresses(target.host, options, timeout=options.dns_timeout)
    return target


def verified_addresses(host: str, options: NetOptions, *, timeout: float) -> list[str]:
    """Look a name up once, and return the addresses that may be dialled.

    `timeout` in seconds; the options' `dns_timeout` applies as well. Raises ResolutionError, or Refused
    when any of the answers is bad.
    """
    answers = resolve(host, timeout=min(timeout, options.dns_timeout), static_hosts=options.static_hosts)
    return _checked(host, answers, options)


def question(host: str, options: NetOptions) -> "Future[Answer]":
    """Ask for the addresses of a name; `verified` takes the answer. Raises OutOfResources."""
    addresses = static_addresses(host, options.static_hosts)
    if addresses is None:
        return _look_ups.ask(host)
    known: Future[Answer] = Future()
    known.set_result(Answer(addresses))
    return known


def verified(host: str, answer: "Answer", options: NetOptions) -> list[str]:
    """Return the addresses of an answer that may be dialled. Raises what `verified_addresses` does."""
    if answer.failure or not answer.addresses:
        if answer.failure:
            _open_socket().close()  # without a free file no question was sent
        raise ResolutionError(answer.failure or "no_address")
    return _checked(host, answer.addresses, options)


def _checked(host: str, answers: Iterable[str], options: NetOptions) -> list[str]:
    rules = rules_for(host, options.rules)
    addresses = check_addresses(answers, rules)
    for address in addresses:
        # A name of ALLOW_HOSTS may have private addresses, but this machine's own only ALLOW_NETWORKS admits.
        if is_own(address) and not is_admitted(address, options.rules):
            told = "the name resolves to one of our own addresses"
            raise Refused("R12", told, setting="ALLOW_NETWORKS")
    return addresses


def is_own(address: str) -> bool:
    """True for an address of this machine: only for those the kernel chooses the same source address.

    Connecting a datagram socket sends no packet.
    """
    with _open_socket(socket.AF_INET if ip_address(address).version == 4 else socket.AF_INET6) as probe:
        try:
            probe.connect((address, 9))
            return ip_address(probe.getsockname()[0]) == ip_address(address)
        except OSError:
            return False


def _open_socket(family: int = socket.AF_INET) -> socket.socket:
    """Open a datagram socket. Raises OutOfResources: whoever runs out of files must not blame a receiver."""
    try:
        return socket.socket(family, socket.SOCK_DGRAM)
    except OSError as error:
        raise OutOfResources from error


class ResolutionError(Exception):
    """A name has no answer. `detail`: not_found, temporary, failed, no_address, dns_timeout."""

    def __init__(self, detail: str) -> None:
        super().__init__(detail)
        self.detail = detail


def resolve(host: str, *, timeout: float, static_hosts: StaticHosts = ()) -> tuple[str, ...]:
    """Return every address of `host` (A and AAAA), unchecked, waiting at most `timeout` seconds.

    Raises ResolutionError.
    """
    addresses = static_addresses(host, static_hosts)
    if addresses is None:
        addresses = look_up(host, timeout)
    if not addresses:
        raise ResolutionError("no_address")
    return addresses


@lru_cache(maxsize=1024)
def static_addresses(host: str, static_hosts: StaticHosts) -> tuple[str, ...] | None:
    """Return the addresses configured for a lower-case name, else None; the longest suffix wins."""
    table = {name.lower(): addresses for name, addresses in static_hosts}
    if host in table:
        return table[host]
    labels = host.split(".")
    suffixes = (f"*.{'.'.join(labels[index:])}" for index in range(1, len(labels)))
    return next((table[suffix] for suffix in suffixes if suffix in table), None)


# A question is repeated after 0.25 s, then after twice as long each time, and given up after some 8 s.
FIRST_WAIT = 0.25
QUESTIONS = 5
# Of an answer that has more the rest is neither checked nor dialled.
MOST_ADDRESSES = 32
_DETAILS = {
    "ARES_ENOTFOUND": "not_found",
    "ARES_ENODATA": "not_found",
    "ARES_ESERVFAIL": "temporary",
    "ARES_ECONNREFUSED": "temporary",
    "ARES_ETIMEOUT": "dns_timeout",
}


class Answer(NamedTuple):
    """What became of a question; `failure` is the detail of a ResolutionError."""

    addresses: tuple[str, ...] = ()
    failure: str = ""


class LookUps:
    """The look-ups of one process; whoever wants the same name at the same time waits for the same answer."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._open: dict[str, Future[Answer]] = {}
        self._channel: pycares.Channel | None = None

    def wait_for(self, host: str, timeout: float) -> tuple[str, ...]:
        """Return the answer. Raises ResolutionError, and OutOfResources when it cannot even be asked for."""
        question = self.ask(host)
        try:
            answer = question.result(timeout)
        except TimeoutError:
            answer = Answer(failure="dns_timeout")
        if answer.failure:
            _open_socket().close()  # without a free file no question was sent
            raise ResolutionError(answer.failure)
        return answer.addresses

    def ask(self, host: str) -> Future[Answer]:
        """Return the question for a name, which may have been asked already. Raises OutOfResources."""
        with self._lock:
            question = self._open.get(host)
            return self._ask(host) if question is None or question.done() else question

    def _ask(self, host: str) -> Future[Answer]:
        """Send the question.

        The trailing dot makes the name absolute: search domains, which lead to internal names, are not tried.
        """
        import pycares

        question: Future[Answer] = Future()

        def note(result: pycares.AddrInfoResult | None, error: int | None) -> None:
            # Whoever comes later asks anew. Not under the lock: who holds it may wait for this thread.
            if self._open.get(host) is question:
                self._open.pop(host, None)
            if result is None:
                name = pycares.errno.errorcode.get(error or 0, "")
                question.set_result(Answer(failure=_DETAILS.get(name, "failed")))
            else:
                nodes = result.nodes[:MOST_ADDRESSES]
                question.set_result(Answer(tuple(node.addr[0].decode() for node in nodes)))

        if self._channel is None:
            try:
                self._channel = pycares.Channel(timeout=FIRST_WAIT, tries=QUESTIONS)
            except pycares.AresError as error:
                raise OutOfResources from error
        self._open[host] = question
        self._channel.getaddrinfo(f"{host}.", None, type=socket.SOCK_STREAM, callback=note)
        return question


_look_ups = LookUps()


def _start_anew() -> None:
    """The thread that takes the answers does not exist in a forked child."""
    global _look_ups
    _look_ups = LookUps()


os.register_at_fork(after_in_child=_start_anew)


def look_up(host: str, timeout: float) -> tuple[str, ...]:
    """Ask the system's name servers. Raises ResolutionError."""
    return _look_ups.wait_for(host, timeout)
