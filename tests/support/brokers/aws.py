"""Create and read AWS resources on the mock server."""

import json
from collections.abc import Iterator
from typing import Any

import botocore.session

from scripts.servers.aws import Aws
from scripts.services import Server
from tests.support.brokers.conformance import (
    STRUCTURED,
    SUBJECT,
    Conformance,
    Found,
    bare_event,
    check_tls,
    errors,
    send,
)
from webhooks_app.destinations.config import Login

KEYS = Login("AKIDEXAMPLE", "hunter2-secret")


def client(server: Server, service: str) -> Any:
    """Return a plain client."""
    keys = {"aws_access_key_id": "test", "aws_secret_access_key": "test"}
    session = botocore.session.Session()
    return session.create_client(service, "eu-west-1", endpoint_url=server.url, **keys)


class AwsConformance(Conformance):
    """Shared tests for the AWS services."""

    service: str

    @classmethod
    def start(cls) -> Server:
        return Aws()

    def login(self) -> Login:
        return KEYS

    def url(self, server: Server, path: str) -> str:
        return f"{self.service}+http://localhost:{server.port}/{path}?region=eu-west-1"

    def test_binary_mode_preserves_attributes(self, server: Server):
        """These services receive the attributes and the data as one structured CloudEvent."""
        config = self.config(self.make(server, "bare"))
        assert errors(send(config, [bare_event(1)])) == [""]
        (found,) = self.read(server, "bare")
        whole = {
            "specversion": "1.0",
            "id": "evt_1",
            "subject": SUBJECT,
            "datacontenttype": "application/json",
        }
        assert json.loads(found.body) == {**whole, "data": {"n": 1}}
        assert found.media_type in (STRUCTURED, "")

    def test_tls(self, server: Server):
        check_tls(
            self,
            server,
            lambda url, port: url.replace("+http:", ":").replace(f":{server.port}", f":{port}"),
        )


class AwsWithoutNetworkTests(AwsConformance):
    """All services share the same transport, so only TestSQS runs the network failure tests."""

    test_frozen_server_times_out = None
    test_slowly_responding_server_times_out = None
    test_after_a_crash_the_next_batch_works = None
    test_threads_and_forks_do_not_share_connections = None


class SqsCase(AwsConformance):
    kind = service = "sqs"
    too_large = 1_100_000

    def make(self, server: Server, name: str) -> str:
        client(server, "sqs").create_queue(QueueName=name)
        return self.url(server, f"123456789012/{name}")

    def read(self, server: Server, name: str) -> list[Found]:
        return list(read_messages(server, name))

    def get_misconfigurations(self, server: Server) -> dict[str, tuple[str, Login, str]]:
        queue = self.make(server, "misfortunes")
        return {
            "no login": (queue, Login(), "unauthorized"),
            "no such queue": (self.url(server, "123456789012/nope"), KEYS, "target_missing"),
            "nobody listens": ("sqs+http://localhost:1/123456789012/orders", KEYS, "connect"),
        }


def read_messages(server: Server, queue: str) -> Iterator[Found]:
    reader = client(server, "sqs")
    url = reader.get_queue_url(QueueName=queue)["QueueUrl"]
    wanted = {"MaxNumberOfMessages": 10, "MessageAttributeNames": ["All"], "AttributeNames": ["All"]}
    while found := reader.receive_message(QueueUrl=url, **wanted).get("Messages"):
        for each in found:
            headers = {
                name: value["StringValue"] for name, value in each.get("MessageAttributes", {}).items()
            }
            key = each["Attributes"].get("MessageGroupId", "")
            yield Found(each["Body"].encode(), headers.get("content-type", ""), {}, headers, key)
        read = [{"Id": str(n), "ReceiptHandle": each["ReceiptHandle"]} for n, each in enumerate(found)]
        reader.delete_message_batch(QueueUrl=url, Entries=read)
