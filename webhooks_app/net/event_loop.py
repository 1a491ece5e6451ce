"""Run an asyncio client library from synchronous code, on one socket that has time and byte limits.

The socket is a `GuardedSocket`, which enforces the limits of the current operation (its `Budget`). The loop
gives the library this socket, which is already connected, and opens no other connection. The loop runs only
during `run()`, in the calling thread, so an idle connection needs no thread.
"""

import asyncio
from collections.abc import Callable, Coroutine
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from typing import Any, Final

from .sockets import MAX_READ_BYTES, Budget, DeadlineExceeded, GuardedSocket, Selector
from .tls import GuardedTLSSocket

# Tasks are canceled repeatedly, because a task can suppress its cancellation or start another task.
_MAX_CANCEL_ROUNDS: Final = 20


class GuardedLoop(asyncio.SelectorEventLoop):
    """An event loop for one connection.

    Args:
        encrypt: Upgrades the socket when the library starts TLS.

    Attributes:
        error: The first error that occurred on the connection. Once this is set, the connection is unusable.
        plaintext_error: If set, the connection fails with this error instead of writing unencrypted data.
    """

    def __init__(self, stream: GuardedSocket, encrypt: Callable[[GuardedSocket], GuardedSocket]) -> None:
        super().__init__(Selector())
        self.stream, self._encrypt = stream, encrypt
        self.error: BaseException | None = None
        self.plaintext_error: Exception | None = None
        self._transport: _Transport | None = None
        self.set_exception_handler(lambda _, context: self.abort(context.get("exception") or OSError()))

    async def create_connection(self, protocol_factory: Any, *args: Any, **kwargs: Any) -> Any:
        """Return the guarded connection, regardless of the host that the library asks for."""
        if self._transport is not None:
            raise ConnectionAbortedError("the client library must not reconnect")
        protocol = protocol_factory()
        self._transport = _Transport(self, protocol)
        protocol.connection_made(self._transport)
        return self._transport, protocol

    async def start_tls(self, transport: Any, protocol: Any, *args: Any, **kwargs: Any) -> Any:
        """Upgrade the connection with the app's certificate checks and handshake limits."""
        self.stream = self._encrypt(self.stream)
        transport.set_protocol(protocol)
        return transport

    def run[T](self, coroutine: Coroutine[Any, Any, T], budget: Budget) -> T:
        """Run a coroutine until it returns, the connection fails or the budget is used up."""
        self.stream.budget, budget.peer = budget, self.stream.peer
        task = self.create_task(coroutine)
        task.add_done_callback(lambda _: self.stop())
        # The deadline stops the loop instead of canceling the task, because libraries suppress cancellations.
        timer = self.call_at(budget.deadline, self.abort, DeadlineExceeded("the attempt timed out"))
        while not task.done() and self.error is None:
            self._run_until_stopped()
        timer.cancel()
        if self.error is not None and (not task.done() or task.cancelled() or task.exception()):
            raise self.error
        return task.result()

    def abort(self, error: BaseException) -> None:
        """Make `run()` raise an error, unless the connection has already failed."""
        self.error = self.error or error
        self.stop()

    def shut_down(self) -> None:
        """Close the socket and cancel all tasks. Nothing is written, so this is safe in a forked child."""
        if self.is_closed() or self.is_running():
            return
        if self._transport is not None:
            self._transport.close()
        self.stream.close()
        for _ in range(_MAX_CANCEL_ROUNDS):
            if not (tasks := asyncio.all_tasks(self)):
                break
            # Calling stop() first runs the loop exactly once, so every task starts before it is canceled.
            self.stop()
            self._run_until_stopped()
            for task in tasks:
                task.cancel()
        self.close()

    def _run_until_stopped(self) -> None:
        if not _has_running_loop():
            self.run_forever()
            return
        # This thread is already running a loop, as in a Jupyter notebook, so another thread must be used.
        with ThreadPoolExecutor(1) as executor:
            executor.submit(self.run_forever).result()


def _has_running_loop() -> bool:
    try:
        asyncio.get_running_loop()
    except RuntimeError:
        return False
    return True


class _Transport(asyncio.Transport):
    """A transport whose reads count toward the byte limit. Its writes can block until the deadline."""

    def __init__(self, loop: GuardedLoop, protocol: asyncio.Protocol) -> None:
        super().__init__()
        self._loop, self._protocol = loop, protocol
        self._descriptor, self._is_closed = loop.stream.fileno(), False
        loop.add_reader(self._descriptor, self._read)

    def set_protocol(self, protocol: Any) -> None:
        self._protocol = protocol

    def is_closing(self) -> bool:
        return self._is_closed

    def close(self) -> None:
        if not self._is_closed:
            self._is_closed = True
            self._loop.remove_reader(self._descriptor)
            self._loop.call_soon(self._protocol.connection_lost, None)

    def write(self, data: bytes | bytearray | memoryview) -> None:
        if self._is_closed:
            return
        if self._loop.plaintext_error and not isinstance(self._loop.stream, GuardedTLSSocket):
            self._loop.abort(self._loop.plaintext_error)
            return
        try:
            # Ignore a disconnection here, because the server may have sent an error message first. The next
            # read reports that message or the disconnection.
            with suppress(BrokenPipeError, ConnectionResetError):
                self._loop.stream.sendall(data)
        except OSError as error:
            self._loop.abort(error)

    def _read(self) -> None:
        """Pass the available data to the protocol. Exceptions go to the loop's exception handler."""
        stream = self._loop.stream
        while True:
            stream.settimeout(0)
            try:
                data = stream.recv(MAX_READ_BYTES)
            except BlockingIOError:  # The TLS record is incomplete or contains no application data.
                return
            except ConnectionResetError:
                data = b""
            if not data:
                self._loop.remove_reader(self._descriptor)
                self._protocol.eof_received()
                return
            self._protocol.data_received(data)
            if not (isinstance(stream, GuardedTLSSocket) and stream.has_more):
                return
