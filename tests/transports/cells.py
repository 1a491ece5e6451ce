"""The situations in which both transports must agree."""

from itertools import product
from typing import NamedTuple

TRANSPORTS = ("curl", "requests")
SERVERS = ("scripted", "nginx", "apache")
PROTOCOLS = ("h1", "h2")
STATUSES = (200, 429, 500)
# A connection-specific header, a Content-Length that is too large or too small, and no body at all.
FLAWS = ("clean", "upgrade", "overstated", "understated", "cut")
# A dead connection drops all packets. A hung one acknowledges them, as a proxy does for a dead connection.
CONNECTIONS = ("new", "reused", "closed", "goaway", "dead", "hung")
MANY_HOSTS = 600


class Cell(NamedTuple):
    """One situation. `protocol` is the newest that the server offers."""

    transport: str
    server: str
    protocol: str
    status: int
    flaw: str
    connection: str
    hosts: int = 1

    def __str__(self):
        return "-".join(map(str, self))

    @classmethod
    def parse(cls, name):
        return cls(*(int(part) if part.isdigit() else part for part in name.split("-")))

    @property
    def is_silent(self):
        return self.connection in ("dead", "hung")

    @property
    def uses_http2(self):
        return self.protocol == "h2" and self.transport == "curl"


CELLS = [
    Cell(*values)
    for values in (
        *product(TRANSPORTS, SERVERS, PROTOCOLS, STATUSES, FLAWS, CONNECTIONS),
        *product(["curl"], SERVERS[1:], PROTOCOLS, [200], FLAWS[:2], CONNECTIONS[:2], [MANY_HOSTS]),
        # `requests` uses neither HTTP/2 nor timers, and is much slower.
        *product(["requests"], SERVERS[1:], ["h2"], [200], ["clean"], CONNECTIONS[:2], [MANY_HOSTS]),
    )
]
