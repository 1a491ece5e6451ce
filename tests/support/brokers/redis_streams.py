"""Create and read the streams of a Redis destination."""

import redis

from scripts.services import Redis, Server
from tests.support.brokers.conformance import Conformance, Found
from webhooks_app.destinations.config import Login

SHOP = Login("shop", "hunter2")


class RedisStreamsCase(Conformance):
    kind = "redis"
    too_large = 1_100_000

    @classmethod
    def start(cls) -> Server:
        return Redis(persist=True)

    def login(self) -> Login:
        return SHOP

    def make(self, server: Server, name: str) -> str:
        with self._client(server) as client:
            client.acl_setuser("shop", enabled=True, passwords=["+hunter2"], keys="*", commands=["+xadd"])
            client.acl_setuser("poor", enabled=True, passwords=["+hunter2"], keys="other", commands=["+xadd"])
            client.config_set("proto-max-bulk-len", "1mb")
            if not client.exists(name):
                client.xgroup_create(name, "readers", mkstream=True)
        return f"redis://localhost:{server.port}/{name}"

    def read(self, server: Server, name: str) -> list[Found]:
        with self._client(server) as client:
            entries = [fields for _, fields in client.xrange(name)]
        return [
            Found(
                fields["data"].encode(),
                fields["content-type"],
                {key[3:]: value for key, value in fields.items() if key.startswith("ce_")},
                fields,
            )
            for fields in entries
        ]

    def get_misconfigurations(self, server: Server) -> dict[str, tuple[str, Login, str]]:
        url = self.make(server, "orders")
        with self._client(server) as client:
            client.set("text", "no stream")
        return {
            "another password": (url, Login("shop", "hunter2-x"), "unauthorized"),
            "no permission": (url, Login("poor", "hunter2"), "unauthorized"),
            "no such stream": (url.replace("orders", "nope"), SHOP, "target_missing"),
            "no stream": (url.replace("orders", "text"), SHOP, "target_missing"),
            "nobody listens": ("redis://localhost:1/orders", SHOP, "connect"),
        }

    def _client(self, server: Server) -> redis.Redis:
        return redis.Redis(port=server.port, decode_responses=True)
