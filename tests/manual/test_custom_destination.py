"""The documented example of a custom destination passes the conformance tests."""

import re
import sys
from collections.abc import Sequence
from pathlib import Path
from types import ModuleType

import pytest

from scripts.servers.processes import Server, ask
from tests.destinations.conftest import close_pooled_connections, ignore_interruptions
from tests.support.brokers.conformance import Conformance, Found, check_tls
from webhooks_app.destinations.config import Login

__all__ = ["close_pooled_connections", "ignore_interruptions"]

PAGE = Path(__file__).parents[2] / "docs/howto/extensions.md"

# The server appends each line to the file named by its first word, and acknowledges it.
PROGRAM = """
import os, socketserver, sys
class Handler(socketserver.StreamRequestHandler):
    def handle(self):
        for line in self.rfile:
            name, _, body = line.partition(b" ")
            if not name.isalpha():
                self.wfile.write(b"no\\n")
                continue
            with open(name, "ab") as file:
                file.write(body)
            self.wfile.write(b"ok\\n")
class Server(socketserver.ThreadingTCPServer):
    allow_reuse_address = daemon_threads = True
Server(("127.0.0.1", int(sys.argv[1])), Handler).serve_forever()
"""


class LinesServer(Server):
    name = "lines"

    def __init__(self) -> None:
        super().__init__()
        self.account = None  # Another user may not be able to run this interpreter.

    def command(self) -> Sequence[str]:
        return [sys.executable, "-c", f"import os; os.chdir({str(self.folder)!r})\n{PROGRAM}", str(self.port)]

    def ready(self) -> bool:
        return ask(self.port, b"1 x\n") == b"no\n"


@pytest.fixture(autouse=True, scope="module")
def _example() -> None:
    """Load the documented class as a module."""
    source = re.search(r"```python\n([^`]*?class Lines.*?)```", PAGE.read_text(), re.DOTALL)
    assert source is not None
    module = ModuleType("lines_example")
    exec(source[1], module.__dict__)
    sys.modules[module.__name__] = module


class TestLines(Conformance):
    kind = "lines_example.Lines"
    has_headers = False

    @classmethod
    def start(cls) -> Server:
        return LinesServer()

    def make(self, server: Server, name: str) -> str:
        return f"lines://localhost:{server.port}/{name}"

    def read(self, server: Server, name: str) -> list[Found]:
        return [Found(line) for line in (server.folder / name).read_bytes().splitlines()]

    def get_misconfigurations(self, server: Server) -> dict[str, tuple[str, Login, str]]:
        return {"a name that the server refuses": (f"lines://localhost:{server.port}/1", Login(), "refused")}

    def test_tls(self, server: Server):
        check_tls(
            self,
            server,
            lambda url, port: url.replace("lines:", "lines+tls:").replace(f":{server.port}", f":{port}"),
        )
