"""An HTTPS receiver on loopback that sends scripted responses and records raw requests."""

from collections import deque
from dataclasses import dataclass

from tests.support.net.servers import OK, Connection, Server

HOST = "hooks.customer.com"


@dataclass(frozen=True)
class Request:
    """One request as it came over the wire."""

    head: bytes
    body: bytes

    @property
    def line(self) -> str:
        """The request line."""
        return self.head.split(b"\r\n", 1)[0].decode("ascii")

    @property
    def rows(self) -> list[tuple[str, str]]:
        """The headers in their original order and case."""
        lines = self.head.decode("ascii").split("\r\n")[1:]
        return [(name, value) for name, _, value in (line.partition(": ") for line in lines)]

    @property
    def headers(self) -> dict[str, str]:
        """The headers by lowercase name. A duplicate name fails the test."""
        headers = {name.lower(): value for name, value in self.rows}
        assert len(headers) == len(self.rows), "a header came twice"
        return headers


class Consumer:
    """Sends the scripted responses in order, and then a default response."""

    def __init__(self, server: type[Server], context: object, *, always: bytes = OK) -> None:
        self.always = always
        self.script: deque[tuple[bytes, bool]] = deque()
        self.server = server(self._behave, context=context)  # type: ignore[arg-type]

    @property
    def url(self) -> str:
        """Where it listens."""
        return f"https://{HOST}:{self.server.port}/in"

    @property
    def requests(self) -> list[Request]:
        """The requests received so far, oldest first."""
        return [Request(head, body) for head, body in self.server.requests]

    def answer(self, *replies: bytes, close: bool = False) -> None:
        """Queue one response for each of the next requests. `close` closes the connection after each."""
        self.script.extend((reply, close) for reply in replies)

    def _behave(self, connection: Connection) -> None:
        close = False
        while not close:
            connection.read()
            reply, close = self.script.popleft() if self.script else (self.always, False)
            connection.write(reply)
