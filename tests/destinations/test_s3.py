"""Batches become objects in S3."""

import json
from dataclasses import replace

from scripts.services import Server
from tests.support.brokers.aws import KEYS, AwsWithoutNetworkTests, client
from tests.support.brokers.conformance import STRUCTURED, Found, errors, event, send
from webhooks_app.core.formats import Content
from webhooks_app.destinations.base import Message
from webhooks_app.destinations.config import Login


class TestS3(AwsWithoutNetworkTests):
    kind = service = "s3"
    has_headers = False

    def make(self, server: Server, name: str) -> str:
        bucket_config = {"LocationConstraint": "eu-west-1"}
        client(server, "s3").create_bucket(Bucket=f"own-{name}", CreateBucketConfiguration=bucket_config)
        return self.url(server, f"own-{name}/events")

    def read(self, server: Server, name: str) -> list[Found]:
        """Return the lines of all objects, ordered by each object's first event."""
        store = client(server, "s3")
        names = [each["Key"] for each in store.list_objects_v2(Bucket=f"own-{name}").get("Contents", [])]
        texts = [store.get_object(Bucket=f"own-{name}", Key=each)["Body"].read() for each in names]
        texts.sort(key=lambda text: json.loads(text.splitlines()[0]).get("data", {}).get("n", 0))
        return [Found(line) for text in texts for line in text.splitlines()]

    def get_misconfigurations(self, server: Server) -> dict[str, tuple[str, Login, str]]:
        return {"no such bucket": (self.url(server, "nope/events"), KEYS, "target_missing")}

    def test_resent_batch_overwrites_the_same_object(self, server: Server):
        config = self.config(self.make(server, "again"))
        batch = [_event("b", "2026-03-04T05:59:59.999Z"), _event("a", "2026-03-04T06:00:00.000Z")]
        first, again = send(config, batch), send(config, batch)
        assert errors(first + again) == [""] * 4
        receipts = [json.loads(each.result.body) for each in first]
        assert receipts == [json.loads(each.result.body) for each in again]
        assert [each["line"] for each in receipts] == [1, 2]
        store = client(server, "s3")
        (stored,) = store.list_objects_v2(Bucket="own-again")["Contents"]
        assert stored["Key"].startswith("events/2026/03/04/05/")
        found = store.get_object(Bucket="own-again", Key=stored["Key"])
        assert found["ContentType"] == "application/x-ndjson"
        assert [json.loads(line)["id"] for line in found["Body"].read().splitlines()] == ["b", "a"]
        send(config, batch[:1])
        assert store.list_objects_v2(Bucket="own-again")["KeyCount"] == 2, "another group is another object"
        send(self.config(config.url), batch)
        assert store.list_objects_v2(Bucket="own-again")["KeyCount"] == 3, "no webhook replaces another's"


def _event(id: str, time: str) -> Message:
    """Return an event whose JSON has line breaks."""
    body = f'{{"id":"{id}","time":"{time}",\n"data":{{"time":"1999-01-01T00:00:00Z"}}}}'
    return replace(event(1), event_id=id, content=Content(body.encode(), STRUCTURED))
