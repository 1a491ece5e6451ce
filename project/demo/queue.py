"""A minimal fake Redis server that stores stream entries in memory."""

import socketserver
import threading
from typing import BinaryIO


class Queue:
    """Listens on a free loopback port until it is stopped."""

    def __init__(self) -> None:
        self._entries: list[dict[str, str]] = []
        self._server = socketserver.ThreadingTCPServer(("127.0.0.1", 0), self._handler())
        self._server.daemon_threads = True
        self.port: int = self._server.server_address[1]
        threading.Thread(target=self._server.serve_forever, daemon=True).start()

    def stop(self) -> None:
        """Close the port."""
        self._server.shutdown()
        self._server.server_close()

    def entries(self) -> list[dict[str, str]]:
        """Return the fields of all entries, the oldest first."""
        return list(self._entries)

    def _execute(self, command: list[str]) -> str:
        """Execute a command and return the reply. Commands other than XADD are acknowledged and ignored."""
        if command[0].upper() != "XADD":
            return "+OK"
        fields = command[command.index("*") + 1 :]
        self._entries.append(dict(zip(fields[::2], fields[1::2], strict=True)))
        entry_id = f"{len(self._entries)}-0"
        return f"${len(entry_id)}\r\n{entry_id}"

    def _handler(self) -> type[socketserver.StreamRequestHandler]:
        execute = self._execute

        class Handler(socketserver.StreamRequestHandler):
            def handle(self) -> None:
                while command := _read_command(self.rfile):
                    self.wfile.write(f"{execute(command)}\r\n".encode())

        return Handler


def _read_command(stream: BinaryIO) -> list[str]:
    """Read a RESP array of bulk strings. Return an empty list when the connection closes."""
    count = int(stream.readline()[1:] or 0)
    arguments = []
    for _ in range(count):
        size = int(stream.readline()[1:])
        arguments.append(stream.read(size + 2)[:-2].decode())
    return arguments
