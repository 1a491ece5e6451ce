"""Make nats-py safe to use with a server or a producer that is not trusted.

This is the only module that uses private members of nats-py.
"""

import re
from collections.abc import Callable
from typing import Any, Final

from nats.aio.client import Client
from nats.aio.msg import Msg
from nats.errors import ProtocolError
from nats.protocol.parser import AWAITING_CONTROL_LINE, Parser

from .failover import MAX_DISCOVERED_NODES, Node

MAX_LINE_BYTES: Final = 65_536
_SLICE_BYTES: Final = 4_096


class LimitedClient(Client):
    """A nats-py client that limits the CPU time spent on a response and tolerates malformed messages.

    Args:
        on_error: Called when a response cannot be parsed.
    """

    def __init__(self, on_error: Callable[[Exception], None]) -> None:
        super().__init__()
        self._ps = _LimitedParser(self, on_error)
        self.is_clustered = False
        self._advertised_payload_limit = 0
        self.advertised_nodes: list[Node] = []
        # If set, only the matching headers are parsed, because nats-py's header parser is slow.
        self.header_filter: re.Pattern[bytes] | None = None

    @property
    def payload_limit(self) -> int:
        """The maximum message size. nats-py ignores an account's limit, which arrives after the login."""
        return self._advertised_payload_limit or self.max_payload

    def set_public_key(self, public_key: str) -> None:
        """Set the NKey that belongs to `signature_cb`. `connect()` has no argument for this key."""
        self._public_nkey, self._auth_configured = public_key, True

    async def _process_info(self, info: dict[str, Any], initial_connection: bool = False) -> None:
        """Record a limited number of the cluster nodes that the server advertises.

        nats-py's method is not called, because its list has no size limit and takes quadratic time to update.
        """
        if initial_connection and "tls" in self.options and not self.options["tls_handshake_first"]:
            # This message is not encrypted yet, so its nodes could be forged. nats-py 2.15 keeps them, and
            # does not start TLS if the server only offers it.
            info.pop("connect_urls", None)
            info["tls_required"] = info.get("tls_required") or info.get("tls_available")
        self._advertised_payload_limit = max(0, int(info.get("max_payload") or 0))
        self.is_clustered = bool(info.get("cluster"))
        urls = (info.get("connect_urls") or [])[:MAX_DISCOVERED_NODES]
        addresses = (url.rpartition(":") for url in urls)
        self.advertised_nodes = [
            Node(host.strip("[]").lower(), int(port)) for host, _, port in addresses if port.isdecimal()
        ]

    async def _process_headers(self, headers: Any) -> dict[str, str] | None:
        """Ignore a message's malformed headers. Otherwise, no later message of its stream could be read."""
        try:
            return await super()._process_headers(headers)
        except IndexError, UnicodeDecodeError:
            return None

    def _parse_header_lines(self, raw: bytes) -> dict[str, str]:  # type: ignore[override]
        if self.header_filter is not None:
            raw = b"".join(self.header_filter.findall(b"\r\n" + raw))
        return super()._parse_header_lines(raw)

    def _build_message(self, sid: int, subject: bytes, *args: Any, **kwargs: Any) -> Msg:
        """Accept a subject that is not UTF-8, as the server does."""
        message: Msg = super()._build_message(sid, subject.decode(errors="replace").encode(), *args, **kwargs)
        return message


class _LimitedParser(Parser):
    def __init__(self, client: Client, on_error: Callable[[Exception], None]) -> None:
        super().__init__(client)
        self._on_error = on_error

    async def parse(self, data: bytes = b"") -> None:
        try:
            for start in range(0, len(data), _SLICE_BYTES):
                await super().parse(data[start : start + _SLICE_BYTES])
                self._check_incomplete_line()
        except Exception:
            # nats-py would log the exception, which can quote the response, and then stop reading silently.
            self._on_error(ProtocolError())
            raise ProtocolError from None

    def _check_incomplete_line(self) -> None:
        if self.state != AWAITING_CONTROL_LINE:
            return
        # Reject extra whitespace after "INFO", because nats-py's regex would take quadratic time to parse it.
        is_padded = self.buf.startswith(b"INFO") and self.buf[5:6].isspace()
        if is_padded or len(self.buf) > MAX_LINE_BYTES:
            raise ProtocolError
