"""A proxy behavior that forwards connections."""

import socket
import threading

from .servers import Connection, reply


def relay(connection: Connection) -> None:
    """Handle CONNECT and relay data in both directions."""
    connection.read()
    line = connection.head.partition(b"\r\n")[0]
    if not line.startswith(b"CONNECT"):
        connection.write(reply("400 Bad Request"))
        return
    host, _, port = line.split()[1].decode().rpartition(":")
    with socket.create_connection((host.strip("[]"), int(port))) as receiver:
        connection.write(b"HTTP/1.1 200 Connection established\r\nVia: 1.1 proxy\r\n\r\n")
        back = threading.Thread(target=_carry, args=(receiver, connection.socket), daemon=True)
        back.start()
        _carry(connection.socket, receiver)


def _carry(source: socket.socket, target: socket.socket) -> None:
    try:
        while data := source.recv(65536):
            target.sendall(data)
        target.shutdown(socket.SHUT_WR)
    except OSError:
        pass
