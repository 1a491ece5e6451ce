"""The NATS JetStream destination."""

from dataclasses import replace

import pytest

from scripts.services import Nats, Server
from tests.support.brokers.conformance import dripping, errors, event, punctuated_event, send
from tests.support.brokers.nats import NatsCase
from tests.support.brokers.nats_accounts import ACCOUNT, OPERATOR, Key, claims
from tests.support.plugins.servers import requires
from webhooks_app.core.errors.causes import explain_failure
from webhooks_app.core.validation import InvalidValue
from webhooks_app.destinations.config import Login
from webhooks_app.destinations.nats import NATS


class TestNATS(NatsCase):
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
