"""Time during which the sender is not listening is not charged to the receiver."""

import ctypes
import gc
import socket
import ssl
import sys
import threading
import time
from functools import partial

import pytest

from tests.support.net.sending import HOST, LONG_TIMEOUT, LOOPBACK, only_curl, request_to
from tests.support.net.servers import OK, answers
from tests.support.timeouts import TIMEOUT_SECONDS
from webhooks_app.core.addresses.ssrf import Rules
from webhooks_app.net import watchdog
from webhooks_app.net.curl import Loop
from webhooks_app.net.request import NetOptions
from webhooks_app.net.transfer import Transfer

INTERRUPTION_SECONDS = 1.6
TIMEOUTS = {"connect_timeout": 1.0, "total_timeout": 1.0}


@pytest.fixture
def ignore_interruptions():
    """Override the fixture, because these tests are about interruptions."""


def hold_interpreter_lock():
    ctypes.PyDLL(None).usleep(int(INTERRUPTION_SECONDS * 1e6))


class Sending:
    """Drives a libcurl loop, as the worker does between its transactions."""

    def __init__(self, server, authority, **changes):
        rules = Rules(schemes=("http", "https"), ports=(server.port,), allow_networks=LOOPBACK)
        self.loop = Loop(NetOptions(rules=rules, ca_bundle=str(authority.bundle)))
        self.results = []
        self.loop.start(request_to(server, **TIMEOUTS | changes), self.results.append)

    def run_until(self, condition):
        deadline = time.monotonic() + TIMEOUT_SECONDS
        while not condition():
            assert time.monotonic() < deadline
            self.loop.run(0.005)

    def interrupt_and_finish(self):
        time.sleep(INTERRUPTION_SECONDS)
        self.run_until(lambda: self.results)
        self.loop.close()
        return self.results[0]


def responds_later(connection):
    connection.read()
    connection.pause(0.4)
    connection.write(OK)
    connection.until_closed()


@pytest.mark.slow
@pytest.mark.parametrize("is_encrypted", [False, True])
def test_response_during_an_interruption_of_the_loop_is_a_success(is_encrypted, serve, authority):
    interrupted = threading.Event()

    def responds(connection):
        connection.read()
        interrupted.wait(TIMEOUT_SECONDS)
        connection.write(OK)
        connection.until_closed()

    server = serve(responds, context=authority.context(HOST) if is_encrypted else None)
    sending = Sending(server, authority)
    sending.run_until(lambda: server.requests)
    interrupted.set()
    result = sending.interrupt_and_finish()
    assert (result.error, result.detail, result.body) == ("", "", b"ok")
    assert result.interrupted_ms >= 1000 * INTERRUPTION_SECONDS
    assert len(server.requests) == 1


@pytest.mark.slow
def test_receiver_that_had_all_its_time_still_times_out(serve, authority):
    server = serve(lambda connection: (connection.read(), connection.until_closed()))
    sending = Sending(server, authority)
    sending.run_until(lambda: server.requests)
    result = sending.interrupt_and_finish()
    assert (result.error, result.detail, result.duration_ms) == ("timeout", "wait", 1000)


@pytest.mark.slow
@pytest.mark.parametrize("phase", ["lookup", "handshake"])
def test_request_is_not_sent_after_its_deadline(phase, serve, authority):
    server = serve(responds_later, context=authority.context(HOST))
    sending = Sending(server, authority)
    if phase == "handshake":
        sending.loop.run(0)
    result = sending.interrupt_and_finish()
    assert (result.error, result.detail) == ("internal_error", "worker_stalled")
    assert not server.requests


@pytest.mark.slow
@pytest.mark.parametrize("patience", [0.5, TIMEOUT_SECONDS])
def test_interrupted_upload_is_our_failure(patience, serve, authority):
    has_started = []

    def reads(connection):
        connection.socket.recv(1, socket.MSG_PEEK)
        has_started.append(True)
        connection.pause(0.2)
        connection.socket.settimeout(patience)
        connection.read()

    server = serve(reads, receive_buffer=65_536)
    # An impatient receiver disconnects before the timeout.
    sending = Sending(server, authority, body=bytes(20_000_000), total_timeout=1.0 if patience > 1 else 30.0)
    sending.run_until(lambda: has_started)
    result = sending.interrupt_and_finish()
    assert (result.error, result.detail) == ("internal_error", "worker_stalled")


def run_inside_libcurl(monkeypatch, function):
    """Call a function while libcurl processes the socket, at the end of the TLS handshake."""
    before_sending = Transfer.before_sending
    monkeypatch.setattr(Transfer, "before_sending", lambda *args: (function(), before_sending(*args))[1])


@only_curl
def test_connection_survives_a_pause_of_the_loops_thread(serve, transport_to, authority, monkeypatch):
    run_inside_libcurl(monkeypatch, lambda: time.sleep(3 * watchdog.MAX_BLOCKED_SECONDS))
    server = serve(answers(OK), context=authority.context(HOST))
    result = transport_to(server).post(request_to(server))
    assert (result.error, result.detail) == ("", "")


class SlowGarbage:
    """An unreachable cycle whose collection takes more CPU time than any connection is allowed."""

    def __init__(self):
        self.cycle = self

    def __del__(self):
        until = time.thread_time() + watchdog.MAX_BLOCKED_SECONDS + 2 * watchdog.CHECK_INTERVAL_SECONDS
        while time.thread_time() < until:
            pass


def test_garbage_collection_during_a_handshake_is_not_charged_to_the_receiver(
    serve, transport_to, authority, monkeypatch
):
    garbage = [SlowGarbage()]

    def collect():
        if garbage:
            garbage.clear()
            gc.collect()

    do_handshake = ssl.SSLObject.do_handshake
    monkeypatch.setattr(ssl.SSLObject, "do_handshake", lambda tls: (collect(), do_handshake(tls)))
    run_inside_libcurl(monkeypatch, collect)
    servers = [serve(answers(OK), context=authority.context(HOST)) for _ in range(2)]
    transport = transport_to(*servers)
    results = [transport.post(request_to(server)) for server in servers]
    assert not garbage
    assert [(result.error, result.detail) for result in results] == [("", "")] * 2


@only_curl
def test_connection_that_keeps_the_loop_busy_is_closed(serve, transport_to, authority, monkeypatch):
    closed = threading.Event()

    def waits(connection):
        try:
            connection.until_closed()
        finally:
            closed.set()

    def work_until_closed():
        deadline = time.monotonic() + LONG_TIMEOUT
        while not closed.is_set() and time.monotonic() < deadline:
            pass
        was_closed.append(closed.is_set())

    was_closed = []
    run_inside_libcurl(monkeypatch, work_until_closed)
    server = serve(waits, context=authority.context(HOST))
    assert not transport_to(server).post(request_to(server)).ok
    assert was_closed == [True]


@pytest.fixture
def measured():
    """Measure the interruptions of this process, as a worker does."""

    class Senders:
        pass

    senders = Senders()
    watchdog.measure_interruptions(senders)
    time.sleep(2 * watchdog.CHECK_INTERVAL_SECONDS)
    yield
    del senders


@pytest.mark.slow
@pytest.mark.usefixtures("measured")
def test_response_during_an_interruption_of_the_process_is_a_success(serve, transport_to, request):
    # The sender must not be able to demand the interpreter lock between the response and the interruption.
    request.addfinalizer(partial(sys.setswitchinterval, sys.getswitchinterval()))
    sys.setswitchinterval(10)

    def responds(connection):
        connection.read()
        time.sleep(0.3)
        # None of these calls releases the interpreter lock.
        libc = ctypes.PyDLL(None)
        for part in (OK[:20], OK[20:]):
            libc.write(connection.socket.fileno(), part, len(part))
        hold_interpreter_lock()
        connection.until_closed()

    server = serve(responds)
    result = transport_to(server).post(request_to(server, **TIMEOUTS))
    assert (result.error, result.body) == ("", b"ok")
    assert result.interrupted_ms >= 1000


@pytest.mark.slow
@pytest.mark.usefixtures("measured")
def test_interruption_of_the_process_before_sending_is_our_failure(serve, transport_to, authority):
    context = authority.context(HOST)
    server = serve(responds_later, context=context)
    context.sni_callback = lambda *_: hold_interpreter_lock()
    result = transport_to(server).post(request_to(server, **TIMEOUTS))
    assert (result.error, result.detail) == ("internal_error", "worker_stalled")
