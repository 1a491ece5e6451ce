"""A receiver that responds as a request's path says, alone or behind nginx or Apache."""

import re
from collections import Counter
from contextlib import ExitStack, closing
from threading import Lock

import certifi

from scripts.servers.web import Apache, Nginx
from tests.support.net.http2 import speaks_http2
from tests.support.net.servers import Authority, Server

DOMAIN = "customer.test"
BODY = b"received"
CONTROL_HEADERS = [("retry-after", "7"), ("webhook-delivery", "abort-message")]
_LENGTHS = {"overstated": len(BODY) + 5, "understated": len(BODY) - 5}
# The servers then end an idle connection gracefully.
_SHORT_KEEP_ALIVE = {"nginx": "keepalive_timeout 100ms;", "apache": "KeepAliveTimeout 100ms"}


class Receivers(ExitStack):
    """The servers of all cells, which share one log. A path is `/STATUS/FLAW/EVENT`.

    Responses have the `CONTROL_HEADERS`, unless the flaw is `plain`.

    Attributes:
        arrivals: The number of requests for each event.
        bundle: certifi's certificate authorities, and the one of these servers.
        files: The certificate for a web server.
    """

    def __init__(self, folder):
        super().__init__()
        self.arrivals = Counter()
        self._authority = Authority(folder)
        self.bundle = self._authority.bundle
        self.bundle.write_text(certifi.contents() + self.bundle.read_text())
        certificate = self._authority.trusted.issue_cert(f"*.{DOMAIN}")
        self.files = {"server.pem": certificate.private_key_and_cert_chain_pem.bytes()}
        self._ports = {}
        self._lock = Lock()

    def get_port(self, cell):
        """Return the port of the cell's server, which is started if necessary."""
        key = cell.server, cell.protocol == "h2", cell.connection == "goaway"
        with self._lock:
            if key not in self._ports:
                self._ports[key] = self._start(*key).port
            return self._ports[key]

    def _start(self, name, offers_http2, ends_connections):
        if name == "scripted":
            context = self._authority.context(f"*.{DOMAIN}")
            context.set_alpn_protocols(["h2", "http/1.1"] if offers_http2 else ["http/1.1"])
            return self._serve(context, ends_connections)
        directives = [_SHORT_KEEP_ALIVE[name]] if ends_connections else []
        if name == "nginx":  # Otherwise, it discards a response that is incomplete.
            directives.append("proxy_buffering off;")
        server = {"nginx": Nginx, "apache": Apache}[name](
            self._serve(None, ends_connections=False).port,
            self.files,
            http2=offers_http2,
            directives="\n".join(directives),
        )
        return self.enter_context(closing(server)).start()

    def _serve(self, context, ends_connections):
        def behave(connection):
            if context and connection.socket.selected_alpn_protocol() == "h2":
                speaks_http2(lambda *request: self._respond_over_http2(*request, ends_connections))(
                    connection
                )
            else:
                self._respond_over_http1(connection, ends_connections)

        server = self.enter_context(closing(Server(behave, context=context)))
        server.listener.listen(1024)
        return server

    def _receive(self, path):
        """Log a request, and return the status, the flaw and the headers of its response."""
        _, status, flaw, event = path.split("/")
        with self._lock:
            self.arrivals[event] += 1
        last = [] if flaw == "plain" else CONTROL_HEADERS
        first = [("upgrade", "h2,h2c"), ("connection", "Upgrade")] if flaw == "upgrade" else []
        return (
            status,
            flaw,
            [*first, ("content-length", str(_LENGTHS.get(flaw, len(BODY)))), *last],
        )

    def _respond_over_http1(self, connection, ends_connections):
        while True:
            connection.read()
            status, flaw, headers = self._receive(re.split(r"\s", connection.head.decode())[1])
            if ends_connections:
                headers.append(("connection", "close"))
            lines = [f"HTTP/1.1 {status} Status", *(f"{name}: {value}" for name, value in headers), "", ""]
            connection.write("\r\n".join(lines).encode() + (b"" if flaw == "cut" else BODY))
            if ends_connections or flaw in ("cut", "overstated"):
                return

    def _respond_over_http2(self, h2, stream_id, request, ends_connections):
        status, flaw, headers = self._receive(request[0][":path"])
        h2.send_headers(stream_id, [(":status", status), *headers])
        if flaw == "cut":
            h2.reset_stream(stream_id, error_code=2)
        else:
            h2.send_data(stream_id, BODY, end_stream=True)
        if ends_connections:
            h2.close_connection(last_stream_id=stream_id)
