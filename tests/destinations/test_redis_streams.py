"""The Redis Streams destination."""

import socket

import pytest

from scripts.servers.processes import wait_until
from scripts.services import Redis, Server
from tests.support.brokers.conformance import check_tls, dripping, errors, event, punctuated_event, send
from tests.support.brokers.redis_streams import RedisStreamsCase
from tests.support.plugins.servers import requires
from tests.support.timeouts import TIMEOUT_SECONDS
from webhooks_app.core.errors.causes import explain_failure
from webhooks_app.core.validation import InvalidValue
from webhooks_app.destinations.broker import Connections
from webhooks_app.destinations.config import Login
from webhooks_app.destinations.redis_streams import RedisStreams


class TestRedisStreams(RedisStreamsCase):
    def test_type_with_punctuation_names_the_stream(self, server: Server):
        message = punctuated_event()
        self.make(server, message.event_type)
        assert errors(send(self.config(f"redis://localhost:{server.port}/$type"), [message])) == [""]
        assert len(self.read(server, message.event_type)) == 1

    def test_out_of_memory_error_is_retried(self, server: Server):
        config = self.config(self.make(server, "full"))
        with self._client(server) as client:
            client.config_set("maxmemory", 1)
            try:
                assert errors(send(config, [event(1), event(2)])) == ["throttled"] * 2
            finally:
                client.config_set("maxmemory", 0)
        assert errors(send(config, [event(3)])) == [""]

    def test_success_requires_enough_replicas(self, server: Server, monkeypatch: pytest.MonkeyPatch):
        config = self.config(f"{self.make(server, 'copied')}?replicas=1", login=Login())
        assert errors(send(config, [event(1), event(2)])) == ["unavailable"] * 2
        with Redis() as other, self._client(other) as replica, self._client(server) as client:
            client.config_set("repl-diskless-sync-delay", 0)
            replica.replicaof("127.0.0.1", server.port)
            assert wait_until(
                lambda: replica.info("replication")["master_link_status"] == "up", seconds=TIMEOUT_SECONDS
            )
            # A new replica can take a second to send its first acknowledgment.
            monkeypatch.setattr("webhooks_app.destinations.redis_streams.REPLICATION_TIMEOUT_MS", 20_000)
            assert errors(send(config, [event(3)])) == [""]
            assert replica.xlen("copied") == 3

    def test_denied_wait_is_explained(self, server: Server):
        (sent,) = send(self.config(f"{self.make(server, 'waits')}?replicas=1"), [event(1)])
        assert sent.result.error == "unauthorized"
        assert "+wait" in explain_failure(sent.result).fix

    @requires("redis-server")
    @pytest.mark.parametrize("was_open", [False, True])
    def test_missing_login_is_unauthorized(self, monkeypatch, was_open: bool):
        """Redis resets the connection after a long unauthenticated command, which can discard its error."""
        monkeypatch.setattr(Connections, "IDLE", -1.0)  # Open connections stay authenticated.
        with Redis() as server, self._client(server) as client:
            config = self.config(self.make(server, "locked"), login=Login())
            if was_open:
                assert errors(send(config, [event(0)])) == [""]
            client.config_set("requirepass", "secret")
            for size in (0, 500_000):
                assert errors(send(config, [event(1, size=size)])) == ["unauthorized"]
            assert "errorstat_NOAUTH" in client.info("errorstats")

    @pytest.mark.usefixtures("ignore_interruptions")
    @pytest.mark.parametrize("login", [Login(), Login(password="secret")], ids=["anonymous", "password"])
    def test_silent_server_times_out(self, login: Login):
        with socket.create_server(("127.0.0.1", 0)) as listener:
            url = f"redis://localhost:{listener.getsockname()[1]}/orders"
            assert errors(send(self.config(url, login=login, seconds=1), [event(1)])) == ["timeout"]

    def test_endless_response_is_aborted(self):
        with dripping(b"x" * 100_000) as port:
            sent = send(self.config(f"redis://localhost:{port}/orders"), [event(1)])
        assert errors(sent) == ["invalid_response"]

    def test_false_size_errors_do_not_cause_resends(self):
        with dripping(b"-ERR Protocol error: invalid bulk length\r\n") as port:
            config = self.config(f"redis://localhost:{port}/orders", login=Login())
            assert errors(send(config, [event(1), event(2)])) == ["unavailable"] * 2

    def test_tls(self, server: Server):
        check_tls(
            self,
            server,
            lambda url, port: url.replace("redis:", "rediss:").replace(f":{server.port}", f":{port}"),
        )


@pytest.mark.parametrize(
    ("path", "options", "expected"),
    [("", {}, "name a stream"), ("orders", {"db": "x"}, "db"), ("orders", {"replicas": "-1"}, "replicas")],
)
def test_url_requires_a_stream(path: str, options: dict[str, str], expected: str):
    with pytest.raises(InvalidValue, match=expected):
        RedisStreams().check(path, options)
