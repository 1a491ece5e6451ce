"""Create and read the streams of a NATS destination."""

import base64
import json
import socket
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any
from urllib.parse import unquote

import trustme

from scripts.services import Nats, Server
from tests.support.brokers.conformance import Conformance, Found, errors, event, send
from webhooks_app.destinations.config import Login
from webhooks_app.net.request import Certificates

SHOP = Login("shop", "hunter2")
USERS = """
authorization { users: [
  { user: admin, password: admin }
  { user: shop, password: hunter2, permissions: { publish: ">", subscribe: "_INBOX.>" } }
  { user: poor, password: hunter2, permissions: { publish: "other", subscribe: "_INBOX.>" } }
] }
"""


class NatsCase(Conformance):
    kind = "nats"
    too_large = 1_100_000

    @classmethod
    def start(cls) -> Server:
        return Nats(USERS)

    def login(self) -> Login:
        return SHOP

    def make(self, server: Server, name: str, **options: Any) -> str:
        with administrator(server) as ask:
            result = ask(f"STREAM.CREATE.{name}", {"name": name, "subjects": [name, f"{name}.>"], **options})
            assert "error" not in result, result
        return f"nats://localhost:{server.port}/{name}"

    def read(self, server: Server, name: str) -> list[Found]:
        with administrator(server) as ask:
            last = ask(f"STREAM.INFO.{name}")["state"]["last_seq"]
            return [found(ask(f"STREAM.MSG.GET.{name}", {"seq": each})) for each in range(1, last + 1)]

    def get_misconfigurations(self, server: Server) -> dict[str, tuple[str, Login, str]]:
        url = self.make(server, "orders")
        return {
            "another password": (url, Login("shop", "hunter2-x"), "unauthorized"),
            "no permission": (url, Login("poor", "hunter2"), "unauthorized"),
            "no such stream": (url.replace("orders", "nope"), SHOP, "target_missing"),
            "nobody listens": ("nats://localhost:1/orders", SHOP, "connect"),
        }

    def _by_tls(self, name: str, options: str = "") -> list[str]:
        """Return the results with the correct CA, with other CAs, and without TLS."""
        authority, server = trustme.CA(), Nats(USERS)
        certificate = authority.issue_cert(name)
        (server.folder / "key.pem").write_bytes(certificate.private_key_pem.bytes())
        (server.folder / "cert.pem").write_bytes(certificate.cert_chain_pems[0].bytes())
        trust = Certificates(trusted=authority.cert_pem.bytes().decode())
        with server:
            plain = self.make(server, "tls")
            server.configuration += "tls { cert_file: cert.pem, key_file: key.pem }" + options
            server.restart()
            url = plain.replace("nats:", "nats+tls:")
            sent = send(self.config(url, certificates=trust), [event(1)])
            return errors(sent + send(self.config(url), [event(1)]) + send(self.config(plain), [event(1)]))


@contextmanager
def administrator(server: Server) -> Iterator[Any]:
    """Yield a function that calls the JetStream API with a separate client."""
    with (
        socket.create_connection(("127.0.0.1", server.port)) as connection,
        connection.makefile("rb") as stream,
    ):
        connection.sendall(b'CONNECT {"user": "admin", "pass": "admin"}\r\nSUB _INBOX.me 1\r\n')

        def call_api(what: str, body: object = None) -> Any:
            data = json.dumps(body).encode() if body else b""
            connection.sendall(b"PUB $JS.API.%b _INBOX.me %d\r\n%b\r\n" % (what.encode(), len(data), data))
            while not (line := stream.readline()).startswith(b"MSG"):
                assert not line.startswith(b"-ERR"), line
            return json.loads(stream.read(int(line.split()[-1]) + 2))

        yield call_api


def found(response: Any) -> Found:
    """Return a stored message; its subject is its key."""
    message = response["message"]
    lines = base64.b64decode(message["hdrs"]).decode().split("\r\n")[1:-2]
    headers = dict(line.split(": ", 1) for line in lines)
    attributes = {name[3:]: unquote(value) for name, value in headers.items() if name.startswith("ce-")}
    media_type = attributes.pop("datacontenttype", "") or headers["Content-Type"]
    return Found(base64.b64decode(message["data"]), media_type, attributes, headers, message["subject"])
