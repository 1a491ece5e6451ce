"""Create and read the queues of a RabbitMQ destination."""

import json

import amqp

from scripts.services import RabbitMQ, Server
from tests.support.brokers.conformance import Conformance, Found
from webhooks_app.destinations.config import Login

GUEST = Login("guest", "guest")


class RabbitMQCase(Conformance):
    kind = "rabbitmq"
    too_large = 1_100_000

    @classmethod
    def start(cls) -> Server:
        server = RabbitMQ(max_message_size=1_000_000)
        definitions = {
            "users": [{"name": GUEST.username, "password": GUEST.password, "tags": ""}],
            "vhosts": [{"name": "/"}, {"name": "private"}, {"name": "full"}],
            "permissions": [
                {"user": "guest", "vhost": vhost, "configure": ".*", "write": ".*", "read": ".*"}
                for vhost in ("/", "full")
            ],
            "parameters": [
                {
                    "vhost": "full",
                    "component": "vhost-limits",
                    "name": "limits",
                    "value": {"max-connections": 0},
                }
            ],
        }
        server.options["load_definitions"] = path = server.folder / "definitions.json"
        path.write_text(json.dumps(definitions))
        return server

    def login(self) -> Login:
        return GUEST

    def make(self, server: Server, name: str) -> str:
        with self._client(server) as client:
            client.channel().queue_declare(name, durable=True, auto_delete=False)
        return f"amqp://localhost:{server.port}/?queue={name}"

    def read(self, server: Server, name: str) -> list[Found]:
        found = []
        with self._client(server) as client:
            channel = client.channel()
            while message := channel.basic_get(name, no_ack=True):
                headers = message.headers
                body = message.body if isinstance(message.body, bytes) else message.body.encode()
                attributes = {
                    key.removeprefix("cloudEvents_"): value
                    for key, value in headers.items()
                    if key.startswith("cloudEvents_")
                }
                found.append(Found(body, message.properties["content_type"], attributes, headers))
        return found

    def get_misconfigurations(self, server: Server) -> dict[str, tuple[str, Login, str]]:
        url = f"amqp://localhost:{server.port}"
        return {
            "another password": (f"{url}/?queue=orders", Login("guest", "hunter2-x"), "unauthorized"),
            "no such virtual host": (f"{url}/nope?queue=orders", GUEST, "target_missing"),
            "no access to the virtual host": (f"{url}/private?queue=orders", GUEST, "unauthorized"),
            "no such queue": (f"{url}/?queue=nope", GUEST, "target_missing"),
            "no such exchange": (f"{url}/?exchange=nope", GUEST, "target_missing"),
            "nobody listens": ("amqp://localhost:1/?queue=orders", GUEST, "connect"),
        }

    def _client(self, server: Server) -> amqp.Connection:
        client = amqp.Connection(f"127.0.0.1:{server.port}", userid="guest", password="guest")
        client.connect()
        return client
