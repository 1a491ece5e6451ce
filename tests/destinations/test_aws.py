"""The SQS, SNS, EventBridge and Kinesis destinations, tested against moto."""

import json
from dataclasses import replace
from hashlib import sha256

from scripts.services import Server
from tests.support.brokers.aws import KEYS, AwsWithoutNetworkTests, SqsCase, client, read_messages
from tests.support.brokers.conformance import Found, errors, event, send
from webhooks_app.destinations.config import Login


class TestSQS(SqsCase):
    def test_custom_headers_fill_all_ten_attributes(self, server: Server):
        config = replace(
            self.config(self.make(server, "headers")), headers=(("X-A", "1"), ("X-B", "2"), ("X-C", "3"))
        )
        assert errors(send(config, [event(0)])) == [""]
        (found,) = self.read(server, "headers")
        assert len(found.headers) == 10
        assert [name for name in sorted(found.headers) if name.startswith("X-")] == ["X-A", "X-B"]

    def test_fifo_queues_keep_the_order_of_each_key(self, server: Server):
        client(server, "sqs").create_queue(QueueName="own.fifo", Attributes={"FifoQueue": "true"})
        config = self.config(self.url(server, "123456789012/own.fifo"))
        batch = [event(number, key=["order/7", "Straße 1"][number % 2]) for number in range(6)]
        assert errors(send(config, [*batch, batch[0]])) == [""] * 7
        found = list(read_messages(server, "own.fifo"))
        assert len(found) == 6, "what comes again is known by its id"
        other = self.config(self.url(server, "123456789012/own.fifo"))
        assert errors(send(other, batch[:1])) == [""]
        assert len(list(read_messages(server, "own.fifo"))) == 1, "another webhook's copy counts by itself"
        by_key = {
            each.key: [json.loads(one.body)["id"] for one in found if one.key == each.key] for each in found
        }
        assert by_key == {
            "order/7": ["evt_0", "evt_2", "evt_4"],
            sha256("Straße 1".encode()).hexdigest(): ["evt_1", "evt_3", "evt_5"],
        }


class TestSNS(AwsWithoutNetworkTests):
    kind = service = "sns"
    too_large = 300_000

    def make(self, server: Server, name: str) -> str:
        """Create a topic and a queue that is subscribed to it."""
        client(server, "sqs").create_queue(QueueName=name)
        topics = client(server, "sns")
        topic = topics.create_topic(Name=name)["TopicArn"]
        queue = f"arn:aws:sqs:eu-west-1:123456789012:{name}"
        plain = {"RawMessageDelivery": "true"}
        topics.subscribe(TopicArn=topic, Protocol="sqs", Endpoint=queue, Attributes=plain)
        return self.url(server, topic)

    def read(self, server: Server, name: str) -> list[Found]:
        return list(read_messages(server, name))

    def get_misconfigurations(self, server: Server) -> dict[str, tuple[str, Login, str]]:
        nope = "arn:aws:sns:eu-west-1:123456789012:nope"
        return {"no such topic": (self.url(server, nope), KEYS, "target_missing")}


class TestEventBridge(AwsWithoutNetworkTests):
    kind, service = "eventbridge", "events"
    has_headers = False

    def make(self, server: Server, name: str) -> str:
        """Create a bus and a queue that receives its events."""
        client(server, "sqs").create_queue(QueueName=name)
        buses = client(server, "events")
        buses.create_event_bus(Name=name)
        buses.put_rule(Name=name, EventBusName=name, EventPattern='{"detail-type": ["order.paid"]}')
        queue = f"arn:aws:sqs:eu-west-1:123456789012:{name}"
        buses.put_targets(Rule=name, EventBusName=name, Targets=[{"Id": "1", "Arn": queue}])
        return self.url(server, name)

    def read(self, server: Server, name: str) -> list[Found]:
        found = [json.loads(each.body) for each in read_messages(server, name)]
        return [Found(json.dumps(each["detail"], ensure_ascii=False).encode()) for each in found]

    def get_misconfigurations(self, server: Server) -> dict[str, tuple[str, Login, str]]:
        return {"no such bus": (self.url(server, "nope"), KEYS, "target_missing")}


class TestKinesis(AwsWithoutNetworkTests):
    kind = service = "kinesis"
    has_headers = False
    too_large = 1_100_000

    def make(self, server: Server, name: str) -> str:
        client(server, "kinesis").create_stream(StreamName=name, ShardCount=1)
        return self.url(server, name)

    def read(self, server: Server, name: str) -> list[Found]:
        reader = client(server, "kinesis")
        (shard,) = reader.list_shards(StreamName=name)["Shards"]
        shard_arguments = {
            "StreamName": name,
            "ShardId": shard["ShardId"],
            "ShardIteratorType": "TRIM_HORIZON",
        }
        found = reader.get_records(
            ShardIterator=reader.get_shard_iterator(**shard_arguments)["ShardIterator"]
        )
        return [Found(each["Data"], key=each["PartitionKey"]) for each in found["Records"]]

    def get_misconfigurations(self, server: Server) -> dict[str, tuple[str, Login, str]]:
        return {"no such stream": (self.url(server, "nope"), KEYS, "target_missing")}
