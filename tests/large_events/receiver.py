"""A TLS receiver for thousands of concurrent requests. A request's path selects its behavior."""

import asyncio
import re
import threading
from collections import Counter
from contextlib import suppress

from h2.config import H2Configuration
from h2.connection import H2Connection
from h2.events import DataReceived, RequestReceived, StreamEnded
from h2.exceptions import H2Error
from h2.settings import SettingCodes

from tests.support.net.servers import OK

SLOW_SECONDS = 3.0
# A `sipping` receiver pauses after each piece of a body.
SIP_BYTES = 16_384
SIP_SECONDS = 0.05
_EVENT_ID = re.compile(rb'\{"id":"(evt_\w+)"')
_LENGTH = re.compile(rb"\r\ncontent-length: *(\d+)", re.IGNORECASE)


class Receiver:
    """The server, which runs in a thread.

    Attributes:
        arrivals: The number of complete requests for each event ID.
        hanging: The number of requests that will never get a response.
    """

    def __init__(self, context, *, offers_http2):
        context.set_alpn_protocols(["h2", "http/1.1"] if offers_http2 else ["http/1.1"])
        self.arrivals = Counter()
        self.hanging = 0
        self._writers = set()
        self._loop = asyncio.new_event_loop()
        self._server = self._loop.run_until_complete(
            asyncio.start_server(self._serve, "127.0.0.1", 0, ssl=context, backlog=4096)
        )
        self.port = self._server.sockets[0].getsockname()[1]
        self._thread = threading.Thread(target=self._loop.run_forever)
        self._thread.start()

    def close(self):
        asyncio.run_coroutine_threadsafe(self._stop(), self._loop).result()
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join()
        self._loop.close()

    async def _stop(self):
        self._server.close()
        for writer in self._writers:
            writer.transport.abort()
        tasks = asyncio.all_tasks() - {asyncio.current_task()}
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)

    async def _serve(self, reader, writer):
        self._writers.add(writer)
        uses_http2 = writer.get_extra_info("ssl_object").selected_alpn_protocol() == "h2"
        with suppress(OSError, EOFError, H2Error, asyncio.CancelledError):
            await (self._speak_http2 if uses_http2 else self._speak_http1)(reader, writer)
        writer.transport.abort()
        self._writers.remove(writer)

    async def _speak_http1(self, reader, writer):
        while True:
            head = await reader.readuntil(b"\r\n\r\n")
            behavior = head.split()[1].decode()[1:]
            if behavior == "hanging":
                self.hanging += 1
                await asyncio.Event().wait()
            length = int(_LENGTH.search(head)[1])
            body = bytearray()
            while behavior == "sipping" and length - len(body) > SIP_BYTES:
                body += await reader.readexactly(SIP_BYTES)
                await asyncio.sleep(SIP_SECONDS)
            body += await reader.readexactly(length - len(body))
            await asyncio.sleep(self._receive(behavior, body))
            writer.write(OK)

    async def _speak_http2(self, reader, writer):
        h2 = H2Connection(H2Configuration(client_side=False, header_encoding="utf-8"))
        h2.initiate_connection()
        h2.update_settings({SettingCodes.MAX_CONCURRENT_STREAMS: 128})
        h2.increment_flow_control_window(2**30)
        requests = {}

        def send(function, *arguments):
            with suppress(H2Error):  # The sender has canceled the request.
                function(*arguments)
            if not writer.is_closing():
                writer.write(h2.data_to_send())

        while data := await reader.read(262_144):
            for event in h2.receive_data(data):
                if isinstance(event, RequestReceived):
                    behavior = dict(event.headers)[":path"][1:]
                    requests[event.stream_id] = behavior, bytearray()
                    self.hanging += behavior == "hanging"
                elif isinstance(event, DataReceived) and requests[event.stream_id][0] != "hanging":
                    behavior, body = requests[event.stream_id]
                    body += event.data
                    # A stream's window holds four pieces.
                    delay = 4 * SIP_SECONDS if behavior == "sipping" else 0
                    if size := event.flow_controlled_length:
                        self._loop.call_later(
                            delay, send, h2.increment_flow_control_window, size, event.stream_id
                        )
                elif isinstance(event, StreamEnded) and requests[event.stream_id][0] != "hanging":
                    delay = self._receive(*requests.pop(event.stream_id))
                    response = event.stream_id, [(":status", "200")], True
                    self._loop.call_later(delay, send, h2.send_headers, *response)
            writer.write(h2.data_to_send())

    def _receive(self, behavior, body):
        """Log a request's events, and return the seconds until its response."""
        self.arrivals.update(event_id.decode() for event_id in _EVENT_ID.findall(body))
        body.clear()
        return SLOW_SECONDS if behavior == "slow" else 0
