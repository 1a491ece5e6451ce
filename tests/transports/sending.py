"""Send the events of a cell as a worker does, and compare the results with the receiver's log."""

import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from queue import Empty, SimpleQueue

from tests.support.net.relay import Relay
from tests.support.net.sending import LONG_TIMEOUT, LOOPBACK, request_to
from webhooks_app.core.addresses.ssrf import Rules
from webhooks_app.core.states import AttemptResult
from webhooks_app.net.request import NetOptions
from webhooks_app.net.transport import build_loop, build_transport

from .outcomes import Outcome
from .receivers import CONTROL_HEADERS, DOMAIN

MAX_ATTEMPTS = 3
EVENTS_PER_HOST = 3
# On a silent connection, the events are spread over the first one's timeout.
SILENT_TIMEOUT = 4.0
SILENT_INTERVAL_SECONDS = 0.8
# Longer than libcurl waits before it tries a host's second address.
DATABASE_WORK_SECONDS = 0.25


class Sender(ExitStack):
    """Sends requests concurrently: with libcurl in one loop, or with `requests` in threads."""

    def __init__(self, options):
        super().__init__()
        self._loop = build_loop(options)
        self._finished = SimpleQueue()
        self.open = 0
        if self._loop:
            self.callback(self._loop.close)
        else:
            self._transport = self.enter_context(closing(build_transport(options)))
            self._threads = self.enter_context(ThreadPoolExecutor(256))

    def start(self, request, on_result):
        self.open += 1

        def finish(result):
            if isinstance(result, Exception):
                result = AttemptResult(error="internal_error", detail=type(result).__name__)
            self._finished.put(lambda: on_result(result))

        if self._loop:
            self._loop.start(request, finish)
        else:
            future = self._threads.submit(self._transport.post, request)
            future.add_done_callback(lambda _: finish(future.exception() or future.result()))

    def run(self, seconds):
        if self._loop:
            self._loop.run(seconds)
        try:
            callback = self._finished.get(timeout=0 if self._loop else seconds)
            while True:
                self.open -= 1
                callback()
                callback = self._finished.get_nowait()
        except Empty:
            pass

    def run_for(self, seconds):
        until = time.monotonic() + seconds
        while time.monotonic() < until:
            self.run(0.01)

    def finish(self):
        while self.open:
            self.run(0.01)


class Run:
    """The events of one cell. An event is sent again if its attempt has no status."""

    def __init__(self, cell, sender, port):
        self.cell = cell
        self.sender = sender
        self.port = port
        self.results = {}
        self.failures = Counter()

    def send(self, name, host=0, *, status=None, flaw=None, attempt=1):
        event = f"{self.cell}.{host}.{name}"
        status = status or self.cell.status
        request = request_to(
            self.port,
            url=f"https://h{host}.{DOMAIN}:{self.port}/{status}/{flaw or self.cell.flaw}/{event}",
            total_timeout=SILENT_TIMEOUT if self.cell.is_silent and flaw is None else LONG_TIMEOUT,
            owner=f"tenant:{self.cell}.{host}",
        )

        def record(result):
            self.results[event] = result
            if result.http_status != status or "too_costly" in result.detail:
                self.failures[f"{result.http_status or result.error}/{result.detail}"] += 1
            if result.http_status is None and attempt < MAX_ATTEMPTS:
                self.send(name, host, status=status, flaw=flaw, attempt=attempt + 1)

        self.sender.start(request, record)
        return event

    def send_to_all_hosts(self, name, **response):
        for host in range(self.cell.hosts):
            self.send(name, host, **response)
        if self.cell.hosts > 1:
            self.sender.run(0)
            time.sleep(DATABASE_WORK_SECONDS)


def run_cell(cell, receivers):
    with ExitStack() as stack:
        port = receivers.get_port(cell)
        relay = None
        if cell.is_silent or cell.connection == "closed":
            relay = stack.enter_context(Relay(port))
            port = relay.port
        options = NetOptions(
            rules=Rules(schemes=("https",), ports=(port,), allow_networks=LOOPBACK),
            static_hosts=((f"*.{DOMAIN}", ("127.0.0.1", "127.0.0.2")),),
            ca_bundle=str(receivers.bundle),
            transport=cell.transport,
        )
        run = Run(cell, stack.enter_context(Sender(options)), port)
        _prepare_connections(run, relay)
        for number in range(EVENTS_PER_HOST if cell.hosts == 1 else 1):
            run.send_to_all_hosts(number)
            if cell.is_silent:
                run.sender.run_for(SILENT_INTERVAL_SECONDS)
        run.sender.finish()
        if relay:  # What is known about a host must outlast its connections.
            relay.disconnect()
        last_event = run.send("last")
        run.sender.finish()
    return Outcome(
        lost=sum(not receivers.arrivals[event] for event in run.results),
        duplicates=sum(max(0, receivers.arrivals[event] - 1) for event in run.results),
        failed_attempts=run.failures.total(),
        unread_headers=sum(run.results[last_event].header(name) != value for name, value in CONTROL_HEADERS),
        errors=sorted(run.failures),
    )


def _prepare_connections(run, relay):
    state = run.cell.connection
    if state == "new":
        return
    run.send_to_all_hosts("first", status=200, flaw="clean")
    run.sender.finish()
    if run.cell.is_silent and run.cell.uses_http2:
        # Concurrent requests each get a connection. The second round restarts the server's idle timers.
        for name in ("opening", "open"):
            for number in range(EVENTS_PER_HOST):
                run.send_to_all_hosts(f"{name}{number}", status=200, flaw="clean")
            run.sender.finish()
    if state != "reused":
        run.sender.run_for(0.3)
    if state == "closed":
        relay.disconnect()
    elif state == "dead":
        relay.drop_packets()
    elif state == "hung":
        relay.silence()
