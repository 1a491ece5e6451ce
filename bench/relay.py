"""A TCP relay that simulates a remote database: `python -m bench.relay PORT CONTROL_PORT UPSTREAM_PORT`.

The relay delays each client write and counts the writes. Responses are forwarded immediately. As on a real
network, the delays of consecutive writes overlap. Writes that arrive together count as one.

The control port accepts one line per connection: `count`, `delay MILLISECONDS` or `upstream PORT`. It always
responds with the number of writes so far.
"""

import asyncio
import contextlib
import selectors
import sys

HOST = "127.0.0.1"
READ_BYTES = 1 << 20


class Relay:
    """Forwards connections to a loopback port."""

    def __init__(self, upstream_port: int) -> None:
        self._upstream_port = upstream_port
        self._delay_seconds = 0.0
        self._writes = 0

    async def handle_client(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Forward data in both directions until either side disconnects."""
        with contextlib.closing(writer), contextlib.suppress(ConnectionError):
            responses, upstream = await asyncio.open_connection(HOST, self._upstream_port, limit=READ_BYTES)
            pending: asyncio.Queue[tuple[float, bytes]] = asyncio.Queue()
            await asyncio.gather(
                self._read_requests(reader, pending),
                _write_when_due(pending, upstream),
                _copy(responses, writer),
            )

    async def handle_control(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Run one control command."""
        command, _, argument = (await reader.readline()).partition(b" ")
        if command == b"delay":
            self._delay_seconds = float(argument) / 1000
        elif command == b"upstream":
            self._upstream_port = int(argument)
        writer.write(b"%d" % self._writes)
        writer.close()

    async def _read_requests(
        self, reader: asyncio.StreamReader, pending: asyncio.Queue[tuple[float, bytes]]
    ) -> None:
        loop = asyncio.get_running_loop()
        with contextlib.suppress(ConnectionError):
            while data := await reader.read(READ_BYTES):
                self._writes += 1
                pending.put_nowait((loop.time() + self._delay_seconds, data))
        pending.put_nowait((0.0, b""))


async def _write_when_due(pending: asyncio.Queue[tuple[float, bytes]], writer: asyncio.StreamWriter) -> None:
    """Write each chunk at its due time, in order. An empty chunk closes the connection."""
    loop = asyncio.get_running_loop()
    with contextlib.closing(writer):
        while True:
            due_at, data = await pending.get()
            if not data:
                return
            await asyncio.sleep(due_at - loop.time())
            writer.write(data)


async def _copy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    with contextlib.closing(writer), contextlib.suppress(ConnectionError):
        while data := await reader.read(READ_BYTES):
            writer.write(data)


async def serve(port: int, control_port: int, upstream_port: int) -> None:
    """Serve both ports until the process is stopped."""
    relay = Relay(upstream_port)
    await asyncio.start_server(relay.handle_client, HOST, port, limit=READ_BYTES)
    await asyncio.start_server(relay.handle_control, HOST, control_port)
    await asyncio.Event().wait()


if __name__ == "__main__":
    # The default selector, epoll, rounds timeouts up to whole milliseconds, which would lengthen the delay.
    with asyncio.Runner(loop_factory=lambda: asyncio.SelectorEventLoop(selectors.SelectSelector())) as runner:
        runner.run(serve(*map(int, sys.argv[1:])))
