"""A TCP relay that can stop forwarding while it still acknowledges packets, like a hung proxy."""

import contextlib
import ctypes
import socket
import struct
import threading
from urllib.parse import urlsplit

_SO_ATTACH_FILTER = 26
# A BPF program of one instruction, "return 0".
_DROP_EVERYTHING = ctypes.create_string_buffer(struct.pack("HBBI", 6, 0, 0, 0))


def drop_packets(connection):
    """Make Linux discard all packets for a socket, as if its machine had disappeared."""
    program = struct.pack("HP", 1, ctypes.addressof(_DROP_EVERYTHING))
    connection.setsockopt(socket.SOL_SOCKET, _SO_ATTACH_FILTER, program)


class Relay:
    """Forwards connections to a loopback port."""

    def __init__(self, upstream_port):
        self._upstream_port = upstream_port
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.port = self._listener.getsockname()[1]
        self.connections = 0
        self._gates = []
        self._sockets = []
        self._forwards_new_connections = True
        threading.Thread(target=self._accept, daemon=True).start()

    def url(self, upstream_url):
        """Return the URL that reaches the same server through the relay."""
        return upstream_url.replace(f":{urlsplit(upstream_url).port}", f":{self.port}", 1)

    def silence(self, *, new_connections=False):
        """Hold back all data of the open connections, and optionally of future ones."""
        self._forwards_new_connections = not new_connections
        for gate in self._gates:
            gate.clear()

    def drop_packets(self):
        """Stop acknowledging packets on the open connections."""
        for client in self._sockets[::2]:
            drop_packets(client)

    def disconnect(self):
        """Close the open connections."""
        for stream in list(self._sockets):
            with contextlib.suppress(OSError):
                stream.shutdown(socket.SHUT_RDWR)

    def resume(self):
        self._forwards_new_connections = True
        for gate in self._gates:
            gate.set()

    def _accept(self):
        with contextlib.suppress(OSError):
            while True:
                client, _ = self._listener.accept()
                server = socket.create_connection(("127.0.0.1", self._upstream_port))
                gate = threading.Event()
                if self._forwards_new_connections:
                    gate.set()
                self._gates.append(gate)
                self._sockets += [client, server]
                self.connections += 1
                for source, target in ((client, server), (server, client)):
                    source.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                    threading.Thread(target=_copy, args=(source, target, gate), daemon=True).start()

    def __enter__(self):
        return self

    def __exit__(self, *exc_info):
        for stream in [self._listener, *self._sockets]:
            with contextlib.suppress(OSError):
                stream.shutdown(socket.SHUT_RDWR)
            stream.close()
        self.resume()


def _copy(source, target, gate):
    with contextlib.suppress(OSError):
        while True:
            data = source.recv(65536)
            gate.wait()
            if not data:
                target.shutdown(socket.SHUT_WR)
                return
            target.sendall(data)
