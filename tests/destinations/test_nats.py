"""The NATS JetStream destination."""

import base64
import json
import socket
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from typing import Any
from urllib.parse import unquote

import pytest
import trustme

from scripts.services import Nats, Server
from tests.support.plugins.servers import requires
from webhooks_app.core.errors.causes import explain_failure
from webhooks_app.core.validation import InvalidValue
from webhooks_app.destinations.config import Login
from webhooks_app.destinations.nats import NATS
from webhooks_app.net.request import Certificates

from .conformance import Conformance, Found, dripping, errors, event, punctuated_event, send
from .nats_accounts import ACCOUNT, OPERATOR, Key, claims

SHOP = Login("shop", "hunter2")
USERS = """
authorization { users: [
  { user: admin, password: admin }
  { user: shop, password: hunter2, permissions: { publish: ">", subscribe: "_INBOX.>" } }
  { user: poor, password: hunter2, permissions: { publish: "other", subscribe: "_INBOX.>" } }
] }
"""


class TestNATS(Conformance):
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

    def test_type_with_punctuation_is_part_of_the_subject(self, server: Server):
        assert errors(send(self.config(self.make(server, "typed") + ".$type"), [punctuated_event()])) == [""]
        assert [each.key for each in self.read(server, "typed")] == ["typed.shop:orders/partly-paid.v_1"]

    def test_denied_subject_does_not_fail_the_other_events(self, server: Server):
        config = self.config(
            self.make(server, "other").replace("other", "$key"), login=Login("poor", "hunter2")
        )
        batch = [event(number, key=key) for number, key in enumerate(["denied", "other"] * 2)]
        assert errors(send(config, batch)) == ["unauthorized", ""] * 2

    def test_stream_limit_errors_are_classified(self, server: Server):
        full = self.config(self.make(server, "full", max_msgs=2, discard="new"))
        assert errors(send(full, [event(number) for number in range(4)])) == [
            "",
            "",
            "throttled",
            "throttled",
        ]
        small = self.config(self.make(server, "small", max_msg_size=2_000))
        assert errors(send(small, [event(1), event(2, size=2_000)])) == ["", "payload_too_large"]

    def test_retries_are_deduplicated_per_endpoint(self, server: Server):
        url = self.make(server, "again")
        for config in (self.config(url), self.config(f"{url}.more")):
            assert errors(send(config, [event(1)]) + send(config, [event(1)])) == ["", ""]
        assert [each.key for each in self.read(server, "again")] == ["again", "again.more"]

    def test_key_is_one_subject_token(self, server: Server):
        config = self.config(f"{self.make(server, 'keys')}.$type.$key")
        assert errors(send(config, [event(1, key="order/7"), event(2, key="a.b *\r\nPUB >")])) == ["", ""]
        subjects = [each.key for each in self.read(server, "keys")]
        assert subjects == ["keys.order.paid.order/7", "keys.order.paid.a_b____PUB__"]

    def test_endless_response_is_aborted(self):
        with dripping(b"x" * 100_000) as port:
            sent = send(self.config(f"nats://localhost:{port}/orders"), [event(1)])
        assert errors(sent) == ["invalid_response"]

    @requires("nats-server")
    def test_tls(self):
        found = {name: self._by_tls(name) for name in ("localhost", "other.example.com")}
        assert found == {"localhost": ["", "tls", "tls"], "other.example.com": ["tls", "tls", "tls"]}

    @requires("nats-server")
    def test_tls_is_used_if_the_server_only_offers_it(self):
        assert self._by_tls("localhost", "\nallow_non_tls: true") == ["", "tls", ""]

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

    @pytest.mark.parametrize("way", ["token", "key", "account"])
    @requires("nats-server")
    def test_logins_without_a_password(self, way: str):
        """A missing-stream error shows that authentication succeeded."""
        user = Key("U", b"u")
        configuration, login = {
            "token": ('authorization { token: "hunter2" }', Login("", "hunter2")),
            "key": (f"authorization {{ users: [ {{ nkey: {user.name} }} ] }}", Login("", user.seed)),
            "account": (OPERATOR, Login(claims("user", user, ACCOUNT), user.seed)),
        }[way]
        with Nats(configuration) as server:
            url = f"nats://localhost:{server.port}/orders"
            others = Login("", "hunter3"), replace(login, password=Key("U", b"v").seed), Login()
            assert errors(send(self.config(url, login=login), [event(1)])) == ["target_missing"]
            for other in others:
                assert errors(send(self.config(url, login=other), [event(1)])) == ["unauthorized"]

    @pytest.mark.parametrize(("limit", "expected"), [(4_096, "login_too_long"), (16_384, "target_missing")])
    @requires("nats-server")
    def test_long_jwt_requires_a_higher_server_limit(self, limit: int, expected: str):
        user, subjects = Key("U", b"u"), [f"orders.subject{number}" for number in range(250)]
        login = Login(claims("user", user, ACCOUNT, pub={"allow": ["orders", *subjects]}), user.seed)
        with Nats(f"{OPERATOR}\nmax_control_line: {limit}") as server:
            (sent,) = send(self.config(f"nats://localhost:{server.port}/orders", login=login), [event(1)])
        assert explain_failure(sent.result).code == expected


@pytest.mark.parametrize("path", ["", "orders.*", "orders.>", "orders..paid", "two words", ".orders"])
def test_url_requires_a_subject(path: str):
    with pytest.raises(InvalidValue, match="a subject"):
        NATS().check(path, {})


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
