"""The HTTP/2 behavior for a loopback `Server`."""

from h2.config import H2Configuration
from h2.connection import H2Connection
from h2.events import DataReceived, RequestReceived, StreamEnded
from h2.exceptions import ProtocolError

from .servers import Connection

_CONFIGURATION = H2Configuration(
    client_side=False,
    header_encoding="utf-8",
    validate_outbound_headers=False,
    normalize_outbound_headers=False,
)


def speaks_http2(response):
    """Call `response(h2, stream_id, request)` for each complete request. It can send invalid headers."""

    def behave(connection: Connection) -> None:
        h2 = H2Connection(_CONFIGURATION)
        h2.initiate_connection()
        requests: dict[int, list] = {}
        while True:
            connection.write(h2.data_to_send())
            data = connection.socket.recv(65536)
            if not data:
                return
            try:
                events = h2.receive_data(data)
            except ProtocolError:  # The callback has closed the connection.
                return
            for event in events:
                if isinstance(event, RequestReceived):
                    requests[event.stream_id] = [dict(event.headers), b""]
                elif isinstance(event, DataReceived):
                    requests[event.stream_id][1] += event.data
                    h2.acknowledge_received_data(event.flow_controlled_length, event.stream_id)
                elif isinstance(event, StreamEnded):
                    connection.server.requests.append(tuple(requests[event.stream_id]))
                    response(h2, event.stream_id, requests[event.stream_id])

    return behave
