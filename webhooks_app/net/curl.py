"""The `curl` transport: any number of requests in one thread, by libcurl's multi interface.

Names are looked up and checked here, once for each new connection, and libcurl dials the checked addresses
alone. It keeps connections, and speaks HTTP/2 where the receiver does.
"""

import logging
import os
import re
import select
import socket
import threading
from collections import defaultdict, deque
from collections.abc import Callable, Hashable
from concurrent.futures import Future
from contextlib import suppress
from functools import lru_cache, partial
from heapq import heappop, heappush
from time import monotonic, thread_time
from typing import Any, Final, TypeAlias
from weakref import finalize

import pycurl

from ..core.ssrf import Refused, Target
from ..core.states import AttemptResult
from ..exceptions import OutOfResources
from . import guard, tls, watchdog
from .guard import Answer, ResolutionError
from .proxy import first_choice, place_of, proxy_at
from .replies import Failure
from .request import BadRequestError, NetOptions, Request, checked_headers
from .transfer import Done, Host, Transfer

logger = logging.getLogger("webhooks_app.net")

_KNOWN_URLS: Final = 4_096
# Headers that libcurl would add.
_LEFT_OUT: Final = ("Accept:", "Expect:")
_EVENTS: Final = {
    pycurl.POLL_IN: select.EPOLLIN,
    pycurl.POLL_OUT: select.EPOLLOUT,
    pycurl.POLL_INOUT: select.EPOLLIN | select.EPOLLOUT,
}
# pycurl has no name for it.
_SUPPRESS_CONNECT_HEADERS: Final = 265
# So often one answer, or one handshake, may have news: each time costs CPU, however little has come.
MOST_NEWS: Final = 1_024


# Who has opened a socket, for which of its requests, and at which host.
Opened: TypeAlias = tuple[Transfer, int, Host]
# Older versions of pycurl cannot call the callback once the handle that opened the socket is idle or closed,
# so the socket would leak. There libcurl closes sockets itself, and a host's connection count can be too
# high, which only delays the DNS lookup until libcurl asks for a new socket.
USE_CLOSE_CALLBACK = tuple(map(int, re.findall(r"\d+", pycurl.version.split()[0]))) >= (7, 49, 1)


class Loop:
    """Sends requests in the thread that calls `run`; only `call` is for other threads."""

    def __init__(self, options: NetOptions) -> None:
        self.open, self.pid = 0, os.getpid()
        self._options = options
        self._target = lru_cache(maxsize=_KNOWN_URLS)(self._check)
        self._transfers: dict[pycurl.Curl, Transfer] = {}
        self._free: list[Transfer] = []
        # Whose answers have begun since the last look.
        self._heads: list[Transfer] = []
        self._sent: set[Transfer] = set()
        self._hosts: dict[Hashable, Host] = {}
        self._opened: dict[int, Opened] = {}
        # How often there was news of a socket in its present request.
        self._news: defaultdict[int, int] = defaultdict(int)
        # Until when an owner whose receiver's handshake cost too much gets no TLS.
        self._closed: dict[str, float] = {}
        # Moments until which transfers wait: for a name server, or for a body's end.
        self._deadlines: list[tuple[float, int, int, Transfer]] = []
        self._calls: deque[Callable[[], None]] = deque()
        # What is asked for each socket, and what `epoll` looks for: a kept connection stays registered.
        self._poll = select.epoll()
        self._wanted, self._watched = dict[int, int](), dict[int, int]()
        self._reader, self._writer = socket.socketpair()
        for each in (self._reader, self._writer):
            each.setblocking(False)
            # Collected with the loop, it might come before `__del__`, and warn that it is open.
            finalize(self, each.close).atexit = False
        self._poll.register(self._reader.fileno(), select.EPOLLIN)
        self._timer_at: float | None = None
        # The socket that libcurl is busy with, and since when.
        self.at_work: tuple[int, float] | None = None
        watchdog.watch(self)
        self._multi, self._made_at = self._new_multi(), monotonic()

    def _new_multi(self) -> pycurl.CurlMulti:
        multi = pycurl.CurlMulti()
        multi.setopt(pycurl.M_SOCKETFUNCTION, self._watch)
        multi.setopt(pycurl.M_TIMERFUNCTION, self._set_timer)
        multi.setopt(pycurl.M_MAXCONNECTS, self._options.pools * self._options.per_host)
        return multi

    def start(self, request: Request, done: Done) -> None:
        """Begin a request; `done` is called by `run`."""
        if not self.open and monotonic() - self._made_at > self._options.conn_max_age:
            # Connections that nobody uses any more would stay open. libcurl closes them without a word.
            self._multi.close()
            for known in (self._hosts, self._opened, self._watched):
                known.clear()
            self._multi, self._made_at = self._new_multi(), monotonic()
        transfer = self._free.pop() if self._free else self._new_transfer()
        transfer.begin(request, done, self._options)
        self.open += 1
        try:
            transfer.target = self._target(request.url)
            headers = checked_headers(request)
        except Refused as refusal:
            self._fail(transfer, Failure(refusal.code, refusal.rule))
            return
        except BadRequestError as error:
            self._fail(transfer, Failure("invalid_url", error.detail))
            return
        transfer.rows = [f"{name}: {value}" if value else f"{name};" for name, value in headers.items()]
        transfer.rows += _LEFT_OUT
        if self._host(transfer).is_free:
            self._send(transfer)
        else:
            self._look_up(transfer)

    def run(self, seconds: float) -> None:
        """Wait for something to happen, at most so long, and see to it."""
        now = monotonic()
        until = min(now + seconds, self._timer_at or now + seconds, self._next_deadline() or now + seconds)
        events = self._poll.poll(0 if self._calls else max(0.0, until - now))
        if events:
            self._see_to(events)
        while self._calls:
            self._calls.popleft()()
        now = monotonic()
        if self._timer_at is not None and self._timer_at <= now:
            self._timer_at = None
            self._multi.socket_action(pycurl.SOCKET_TIMEOUT, 0)
        self._end_overdue(now)
        self._take_ended()
        while self._heads:
            transfer = self._heads.pop()
            if transfer.final and transfer.is_added:
                self._set_deadline(transfer, self._options.body_timeout)

    def call(self, function: Callable[[], None]) -> None:
        """Have `run` call a function; wakes it. For any thread."""
        self._calls.append(function)
        with suppress(OSError):  # it is full of such calls, or closed
            self._writer.send(b"x")

    def close(self) -> None:
        """Close the connections, and everything else."""
        if self._poll.closed:
            return
        self._multi.close()
        for transfer in self._free:
            transfer.handle.close()
        self._poll.close()
        self._reader.close()
        self._writer.close()

    def __del__(self) -> None:
        """A thread that has ended needs its connections no more."""
        self.close()

    def _host(self, transfer: Transfer) -> Host:
        """Return what is known of the request's host; forgotten ones are begun anew."""
        place = transfer.target.host, transfer.target.port, transfer.request.certificates
        host = transfer.host = self._hosts.get(place) or self._hosts.setdefault(place, Host(place))
        return host

    def _forget_idle(self, host: Host) -> None:
        if not host.connections and not host.busy:
            self._hosts.pop(host.place, None)

    def _check(self, url: str) -> Target:
        return guard.target_of(url, self._options)

    def _new_transfer(self) -> Transfer:
        options = self._options
        transfer = Transfer(self._heads.append, proxy_at(options.proxy) if options.proxy else None)
        self._transfers[transfer.handle] = transfer
        age, bundle = int(options.conn_max_age), tls.bundle_of(options.ca_bundle)
        fixed: dict[int, Any] = {
            pycurl.HEADERFUNCTION: transfer.take_line,
            pycurl.WRITEFUNCTION: transfer.take_body,
            pycurl.OPENSOCKETFUNCTION: partial(self._open_socket, transfer),
            **({pycurl.CLOSESOCKETFUNCTION: self._close_socket} if USE_CLOSE_CALLBACK else {}),
            pycurl.PREREQFUNCTION: transfer.before_sending,
            pycurl.NOSIGNAL: 1,
            pycurl.POST: 1,
            pycurl.PATH_AS_IS: 1,
            pycurl.FOLLOWLOCATION: 0,
            pycurl.PROXY: options.proxy or "",
            pycurl.NOPROXY: "",
            pycurl.HTTPPROXYTUNNEL: 1 if options.proxy else 0,
            _SUPPRESS_CONNECT_HEADERS: 1,
            pycurl.HTTP_CONTENT_DECODING: 0,
            pycurl.UPLOAD_BUFFERSIZE: 16_384,  # each open request keeps one; the least that libcurl takes
            pycurl.SSLVERSION: pycurl.SSLVERSION_TLSv1_2,
            pycurl.SSL_CIPHER_LIST: tls.CIPHERS,
            pycurl.HTTP_VERSION: pycurl.CURL_HTTP_VERSION_2TLS,
            **({pycurl.MAXAGE_CONN: age, pycurl.MAXLIFETIME_CONN: age} if age else {pycurl.FORBID_REUSE: 1}),
        }
        for option, value in fixed.items():
            transfer.handle.setopt(option, value)
        # Both are said: what libcurl was built to trust by itself would come on top.
        used, unused = pycurl.CAINFO, pycurl.CAPATH
        if os.path.isdir(bundle):
            used, unused = unused, used
        transfer.handle.unsetopt(unused)
        transfer.handle.setopt(used, bundle)
        return transfer

    def _look_up(self, transfer: Transfer) -> None:
        """Ask for a name's addresses; once they are there and good, the request is sent to them."""
        serial, wait = transfer.serial, min(self._options.dns_timeout, transfer.request.total_timeout)
        self._set_deadline(transfer, wait)

        def answered(question: Future[Answer]) -> None:
            self.call(partial(self._go_on, transfer, serial, question))

        try:
            guard.question(transfer.target.host, self._options).add_done_callback(answered)
        except OutOfResources as error:
            self._fail(transfer, error)

    def _go_on(self, transfer: Transfer, serial: int, question: Future[Answer]) -> None:
        if transfer.serial != serial or transfer.is_added:
            return  # it has not waited for the answer
        try:
            transfer.addresses = tuple(guard.verified(transfer.target.host, question.result(), self._options))
        except Refused as refusal:
            self._fail(transfer, Failure(refusal.code, refusal.rule))
        except ResolutionError as error:
            self._fail(transfer, Failure("dns", error.detail))
        except OutOfResources as error:
            self._fail(transfer, error)
        else:
            self._send(transfer)

    def _send(self, transfer: Transfer) -> None:
        """Hand a request to libcurl: for a kept connection, or for those addresses."""
        try:
            self._describe(transfer)
        except (pycurl.error, ValueError):  # it must not take the others with it
            self._fail(transfer, Failure("invalid_url", "refused_by_libcurl"))
            return
        self._host(transfer).busy += 1
        self._sent.add(transfer)
        transfer.is_added = True
        self._multi.add_handle(transfer.handle)

    def _describe(self, transfer: Transfer) -> None:
        """Tell libcurl what to send, and where to."""
        request, target, option = transfer.request, transfer.target, transfer.handle.setopt
        left = request.total_timeout
        if transfer.addresses:
            dialled = ",".join(place_of(each) for each in transfer.addresses)
            option(pycurl.RESOLVE, [f"{target.host}:{target.port}:{dialled}"])
            if self._options.proxy:
                self._host(transfer).behind_proxy = first_choice(transfer.addresses)
            left = max(0.001, left - (monotonic() - transfer.started))
        # Each option costs a little, and most requests of a handle are alike.
        alike = (target.url, request.method, left, request.connect_timeout, transfer.is_repeated)
        if transfer.alike != alike:
            transfer.alike = alike
            option(pycurl.URL, target.url)
            option(pycurl.CUSTOMREQUEST, request.method)
            option(pycurl.FRESH_CONNECT, int(transfer.is_repeated))
            option(pycurl.TIMEOUT_MS, int(left * 1000) or 1)
            option(pycurl.CONNECTTIMEOUT_MS, int(request.connect_timeout * 1000) or 1)
        if self._options.proxy:
            # Also for a kept connection: one that leads to another address is not used.
            place = f"{place_of(transfer.host.behind_proxy)}:{target.port}"
            option(pycurl.CONNECT_TO, [f"{target.host}:{target.port}:{place}"])
        if request.certificates is not None:
            transfer.present(request.certificates)
        option(pycurl.HTTPHEADER, transfer.rows)
        option(pycurl.POSTFIELDS, request.body)

    def _fail(self, transfer: Transfer, fault: Failure | OutOfResources) -> None:
        """End a request that was not sent, at the next `run`."""
        transfer.fault = fault
        self._calls.append(partial(self._end, transfer, 0, ""))

    def _see_to(self, events: list[tuple[int, int]]) -> None:
        """Let libcurl read and write where it can."""
        spent = thread_time()
        for place, kind in events:
            if place == self._reader.fileno():
                with suppress(BlockingIOError):
                    while self._reader.recv(4096):
                        pass
                continue
            if place not in self._wanted:  # a kept connection has ended, or says what nobody has asked for
                if self._watched.pop(place, None) is not None:
                    self._poll.unregister(place)
                continue
            ready = (pycurl.CSELECT_IN if kind & ~select.EPOLLOUT else 0) | (
                pycurl.CSELECT_OUT if kind & select.EPOLLOUT else 0
            )
            self._news[place] += 1
            opened = self._opened.get(place)
            if self._news[place] > MOST_NEWS:
                self._cut_off(place, opened, "too_large")
                continue
            self.at_work = place, monotonic()
            self._multi.socket_action(place, ready)
            self.at_work = None
            before, spent = spent, thread_time()
            if spent - before > tls.COSTLY:
                self._cut_off(place, opened, "too_costly", pause=(spent - before) * tls.PAUSE)

    def _cut_off(self, place: int, opened: Opened | None, why: str, *, pause: float = 0.0) -> None:
        """End the request of a connection that costs too much; after a handshake its owner gets a pause."""
        opener, serial, _ = opened or (None, 0, None)
        if opener is not None and opener.serial == serial and opener.is_added and not opener.status:
            if opener.target.scheme == "https" and not opener.handle.getinfo(pycurl.APPCONNECT_TIME):
                self._closed[opener.request.owner] = monotonic() + pause
                opener.fault = Failure("tls", f"handshake_{why}")
            else:
                opener.fault = Failure("invalid_response", why)
            self._end(opener, pycurl.E_OPERATION_TIMEDOUT, "")
            return
        for transfer in list(self._sent):
            if transfer.handle.getinfo(pycurl.ACTIVESOCKET) == place:
                transfer.fault = Failure("invalid_response", why)
                self._end(transfer, pycurl.E_OPERATION_TIMEDOUT, "")

    def _take_ended(self) -> None:
        left = 1
        while left:
            left, arrived, failed = self._multi.info_read()
            for handle in arrived:
                self._end(self._transfers[handle], 0, "")
            for handle, code, message in failed:
                self._end(self._transfers[handle], code, message)

    def _end(self, transfer: Transfer, code: int, message: str) -> None:
        if code and (transfer.wants_more or transfer.was_stale(code)) and not transfer.addresses:
            self._remove(transfer)
            transfer.is_repeated = transfer.was_sent
            transfer.start_afresh()
            self._look_up(transfer)
            return
        try:
            result = transfer.result(code, message)
        except Exception:  # it must not take the others with it
            logger.exception("an answer met a fault of ours")
            result = OutOfResources()
        if transfer.is_added:
            if transfer.target.scheme == "https":
                transfer.host.is_shared = transfer.handle.getinfo(pycurl.INFO_HTTP_VERSION) >= 3
                if transfer.host.is_shared and not code:  # others go on there, and its news was worth it
                    self._news.pop(transfer.handle.getinfo(pycurl.ACTIVESOCKET), None)
            self._remove(transfer)
        transfer.serial += 1
        self.open -= 1
        if transfer.request.certificates is None:
            self._free.append(transfer)
        else:  # nobody else is to present them
            del self._transfers[transfer.handle]
            transfer.handle.close()
        transfer.done(result)

    def _remove(self, transfer: Transfer) -> None:
        self._multi.remove_handle(transfer.handle)
        transfer.host.busy -= 1
        self._forget_idle(transfer.host)
        self._sent.discard(transfer)
        transfer.is_added = False

    def _open_socket(self, transfer: Transfer, purpose: int, address: Any) -> int:
        if transfer.target.scheme == "https" and monotonic() < self._closed.get(transfer.request.owner, 0.0):
            transfer.fault = Failure("tls", "handshake_too_costly")
            return pycurl.SOCKET_BAD
        place = transfer.open_socket(address)
        if place != pycurl.SOCKET_BAD:
            self._forget_socket(place)  # libcurl may have closed an earlier socket with this number.
            host = transfer.host
            host.connections += 1
            self._opened[place] = transfer, transfer.serial, host
        return place

    def _close_socket(self, place: int) -> int:
        self._forget_socket(place)
        os.close(place)
        return 0

    def _forget_socket(self, place: int) -> None:
        self._watched.pop(place, None)
        opened = self._opened.pop(place, None)
        if opened is not None:
            opened[2].connections -= 1
            self._forget_idle(opened[2])

    def _watch(self, kind: int, place: int, multi: Any, data: Any) -> None:
        """Watch a socket for libcurl."""
        if kind == pycurl.POLL_REMOVE:
            self._news.pop(place, None)
            self._wanted.pop(place, None)
            if not USE_CLOSE_CALLBACK and self._watched.pop(place, None) is not None:
                with suppress(OSError):
                    self._poll.unregister(place)
            return
        wanted = self._wanted[place] = _EVENTS[kind]
        watched = self._watched.get(place)
        if watched is None:
            self._poll.register(place, wanted)
        elif watched != wanted:
            self._poll.modify(place, wanted)
        self._watched[place] = wanted

    def _set_timer(self, milliseconds: int) -> None:
        self._timer_at = None if milliseconds < 0 else monotonic() + milliseconds / 1000

    def _set_deadline(self, transfer: Transfer, seconds: float) -> None:
        heappush(self._deadlines, (monotonic() + seconds, transfer.serial, id(transfer), transfer))

    def _next_deadline(self) -> float | None:
        while self._deadlines and self._deadlines[0][1] != self._deadlines[0][3].serial:
            heappop(self._deadlines)
        return self._deadlines[0][0] if self._deadlines else None

    def _end_overdue(self, now: float) -> None:
        while (at := self._next_deadline()) is not None and at <= now:
            transfer = heappop(self._deadlines)[3]
            if not transfer.is_added:
                transfer.fault = Failure("dns", "dns_timeout")
            elif not transfer.final:
                continue  # it was waiting for a name server, and has its answer
            self._end(transfer, pycurl.E_OPERATION_TIMEDOUT, "")


class CurlTransport:
    """Sends one request after another; each thread has a loop of its own, and a forked process others."""

    def __init__(self, options: NetOptions) -> None:
        self._options = options
        self._threads = threading.local()

    def post(self, request: Request) -> AttemptResult:
        """Send one request; whatever the network does is a result, never an exception.

        Raises OutOfResources when there was nothing to send it with.
        """
        loop, ended = self._loop(), list[AttemptResult | OutOfResources]()
        loop.start(request, ended.append)
        while not ended:
            loop.run(1.0)
        if isinstance(ended[0], OutOfResources):
            self.close()  # the idle connections may be what is in the way
            raise ended[0]
        return ended[0]

    def close(self) -> None:
        """Close the idle connections of this thread. The transport stays usable."""
        loop = self._threads.__dict__.pop("loop", None)
        if loop is not None and self._threads.pid == os.getpid():
            loop.close()

    def _loop(self) -> Loop:
        known = self._threads.__dict__
        if known.get("pid") != os.getpid():
            known.pop("loop", None)
            known["pid"] = os.getpid()
        if "loop" not in known:
            known["loop"] = Loop(self._options)
        found: Loop = known["loop"]
        return found
