"""A customer connects each destination type, with the address and the permissions that the page shows."""

import json
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing

import confluent_kafka
import pytest
import redis
from playwright.sync_api import expect

from scripts.servers.aws import Aws
from scripts.services import Kafka, Nats, RabbitMQ, Redis, install_missing
from tests.destinations.conftest import close_pooled_connections
from tests.destinations.kafka_logins import Gate
from tests.support.brokers import aws
from tests.support.brokers.conformance import Tunnel
from tests.support.brokers.nats import USERS, NatsCase
from tests.support.brokers.pubsub import MockPubSub, make_key_file
from tests.support.brokers.rabbitmq import RabbitMQCase
from tests.support.timeouts import TIMEOUT_SECONDS
from webhooks_app.actions.deliveries.attempt import TEST_EVENT_TYPE
from webhooks_app.destinations.kinds import KINDS, get_broker
from webhooks_app.models import Endpoint

from .customer import Customer, catalog, other_site, script

__all__ = ["catalog", "close_pooled_connections", "other_site"]

LOGIN = {"Username or key ID": "shop", "Password or secret key": "hunter2"}
ACCESS_KEY = {"Access key ID": "AKIDEXAMPLE", "Secret access key": "hunter2"}
TOPIC_ARN = "arn:aws:sns:eu-west-1:123456789012:orders"


@pytest.fixture
def customer(scene, inspector, live_server, configure):
    hosts = dict.fromkeys(("*.amazonaws.com", "*.googleapis.com", "*.example.com"), ("127.0.0.1",))
    kinds = [kind for kind in KINDS if kind != "memory"]
    configure(DESTINATIONS=kinds, DEV_RECEIVERS=True, STATIC_HOSTS=hosts)
    scene.work()
    return Customer(inspector.page, live_server.url)


@pytest.fixture
def stack():
    with ExitStack() as stack:
        yield stack


@pytest.fixture
def route(stack, configure, monkeypatch, tmp_path):
    """Return a function that makes a local server respond to a provider's host name, with TLS."""

    def route(scheme, host, port):
        tunnel = stack.enter_context(closing(Tunnel(port, name=host)))
        tunnel.authority.cert_pem.write_to_path(tmp_path / host)
        configure(CA_BUNDLE=str(tmp_path / host))
        monkeypatch.setitem(get_broker(f"{scheme}://").ports, scheme, tunnel.port)

    return route


def choose(customer, label, permission):
    """Choose a type, and return its examples for the provider and for a local server."""
    customer.page.goto("/portal/add/")
    customer.presses(label)
    customer.reads(permission)
    return customer.page.locator("dd:nth-of-type(2) code, dd:nth-of-type(3) code").all_inner_texts()


def connect(customer, address, credentials):
    page = customer.page
    page.get_by_label("order.paid").check()
    for label, value in {"Address": address, **credentials}.items():
        page.get_by_label(label, exact=True).fill(value)
    page.keyboard.press("Enter")
    customer.reads("Events will be sent to")
    endpoint = Endpoint.objects.latest("pk")
    is_unsigned = endpoint.kind in ("eventbridge", "kinesis", "s3")
    customer.reads("not signed" if is_unsigned else "Copy the secret", endpoint.url)
    customer.presses("Send test event")
    customer.reads("Test event delivered")


def assert_test_event(bodies):
    assert [json.loads(body)["type"] for body in bodies] == [TEST_EVENT_TYPE]


def test_aws_services(customer, stack, route):
    server = stack.enter_context(Aws())
    sqs, sns, events, kinesis, s3 = (
        aws.client(server, name) for name in ("sqs", "sns", "events", "kinesis", "s3")
    )

    def connect_example(service, label, permission):
        route(service, f"{service}.eu-west-1.amazonaws.com", server.port)
        connect(customer, choose(customer, label, permission)[0], ACCESS_KEY)

    def read_queue():
        return [message.body for message in aws.read_messages(server, "orders")]

    queue = "arn:aws:sqs:eu-west-1:123456789012:orders"
    sqs.create_queue(QueueName="orders")
    connect_example("sqs", "Amazon SQS", "sqs:SendMessage")
    assert_test_event(read_queue())

    sns.create_topic(Name="orders")
    sns.subscribe(TopicArn=TOPIC_ARN, Protocol="sqs", Endpoint=queue)
    connect_example("sns", "Amazon SNS", "sns:Publish")
    assert_test_event(json.loads(body)["Message"] for body in read_queue())

    events.create_event_bus(Name="orders")
    events.put_rule(
        Name="tests", EventBusName="orders", EventPattern=json.dumps({"detail-type": [TEST_EVENT_TYPE]})
    )
    events.put_targets(Rule="tests", EventBusName="orders", Targets=[{"Id": "1", "Arn": queue}])
    connect_example("events", "Amazon EventBridge", "events:PutEvents")
    assert_test_event(json.dumps(json.loads(body)["detail"]) for body in read_queue())

    kinesis.create_stream(StreamName="orders", ShardCount=1)
    connect_example("kinesis", "Amazon Kinesis", "kinesis:PutRecords")
    start = kinesis.get_shard_iterator(
        StreamName="orders", ShardId="shardId-000000000000", ShardIteratorType="TRIM_HORIZON"
    )
    assert_test_event(
        record["Data"] for record in kinesis.get_records(ShardIterator=start["ShardIterator"])["Records"]
    )

    s3.create_bucket(Bucket="my-events", CreateBucketConfiguration={"LocationConstraint": "eu-west-1"})
    connect_example("s3", "Amazon S3", "s3:PutObject")
    [stored] = s3.list_objects_v2(Bucket="my-events", Prefix="shop/")["Contents"]
    assert_test_event([s3.get_object(Bucket="my-events", Key=stored["Key"])["Body"].read()])

    local_example = choose(customer, "Amazon SQS", "sqs:SendMessage")[1]
    connect(customer, local_example.replace("PORT", str(server.port)), ACCESS_KEY)
    assert_test_event(read_queue())


def test_pubsub(customer, inspector, stack, route):
    server = stack.enter_context(MockPubSub())
    route("pubsub", "pubsub.googleapis.com", server.port)
    example = choose(customer, "Google Pub/Sub", "roles/pubsub.publisher")[0]
    connect(
        customer, example.replace("my-project", "shop-123"), {"Service account key (JSON)": make_key_file()}
    )
    assert_test_event(message.body for message in server.topics["orders"])
    inspector.check("destinations-tested")


def make_rabbitmq():
    server = RabbitMQ()
    definitions = {
        "users": [
            {"name": "guest", "password": "guest", "tags": ""},
            {"name": "shop", "password": "hunter2", "tags": ""},
        ],
        "vhosts": [{"name": "/"}],
        "permissions": [
            {"user": "guest", "vhost": "/", "configure": ".*", "write": ".*", "read": ".*"},
            {"user": "shop", "vhost": "/", "configure": "^$", "write": "^amq.default$", "read": "^$"},
        ],
    }
    server.options["load_definitions"] = path = server.folder / "definitions.json"
    path.write_text(json.dumps(definitions))
    return server


def test_brokers(customer, stack, route):
    if missing := install_missing(["rabbitmq-server", "nats-server", "redis-server"]):
        pytest.skip(f"not run: brokers in the portal (packages {' and '.join(missing)})")
    servers = [
        make_rabbitmq(),
        Nats(USERS.replace('publish: ">"', 'publish: "orders"')),
        Redis(),
        Kafka(brokers=1),
    ]
    rabbitmq, nats, redis_server, kafka = (stack.enter_context(closing(server)) for server in servers)
    list(stack.enter_context(ThreadPoolExecutor()).map(lambda server: server.start(), servers))

    RabbitMQCase().make(rabbitmq, "orders")
    route("amqps", "rabbit.example.com", rabbitmq.port)
    example = choose(customer, "RabbitMQ", "amq.default")[0]
    connect(customer, example.replace("vhost", "").replace("//", "//shop:hunter2@"), {})
    assert_test_event(message.body for message in RabbitMQCase().read(rabbitmq, "orders"))

    NatsCase().make(nats, "orders")
    example = choose(customer, "NATS JetStream", "_INBOX.>")[1]
    connect(customer, example.replace("PORT", str(nats.port)), LOGIN)
    assert_test_event(message.body for message in NatsCase().read(nats, "orders"))

    client = stack.enter_context(redis.Redis(port=redis_server.port))
    client.acl_setuser("shop", enabled=True, passwords=["+hunter2"], keys=["orders"], commands=["+xadd"])
    client.xgroup_create("orders", "readers", mkstream=True)
    example = choose(customer, "Redis Streams", "+xadd")[1]
    connect(customer, example.replace("PORT", str(redis_server.port)), LOGIN)
    assert_test_event(fields[b"data"] for _, fields in client.xrange("orders"))

    kafka.send_command("topic", "orders", 1)
    gate = stack.enter_context(closing(Gate(kafka.port, "shop", "hunter2")))
    kafka.send_command("advertise", 1, "localhost", gate.port)
    option = "?sasl_mechanism=SCRAM-SHA-512"
    example = choose(customer, "Kafka", option)[1]
    connect(customer, example.replace("PORT", str(gate.port)) + option, LOGIN)
    kafka.send_command("advertise", 1, "127.0.0.1", kafka.port)
    options = {"bootstrap.servers": f"127.0.0.1:{kafka.port}", "group.id": "tests"}
    consumer = stack.enter_context(closing(confluent_kafka.Consumer(options)))
    consumer.assign([confluent_kafka.TopicPartition("orders", 0, 0)])
    assert_test_event([consumer.poll(TIMEOUT_SECONDS).value()])


def test_embedded_form_shows_the_converted_address(customer, other_site, live_server, browser):
    other_site.page = (
        f'{script(live_server)}<webhook-portal src="{other_site.new_link()}" page="add/?kind=sqs">'
    )
    with browser.new_context() as context:
        page = context.new_page()
        page.goto(other_site.origin)
        frame = page.frame_locator("iframe")
        expect(frame.get_by_role("button", pressed=True)).to_have_text("Amazon SQS")
        frame.get_by_role("button", name="Amazon SNS").click()
        expect(frame.get_by_role("button", pressed=True)).to_have_text("Amazon SNS")
        page.frames[1].wait_for_load_state()
        frame.get_by_label("Address", exact=True).fill(TOPIC_ARN)
        page.keyboard.press("Tab")
        expect(frame.get_by_role("main")).to_contain_text(f"sns://sns.eu-west-1.amazonaws.com/{TOPIC_ARN}")


def test_pages_are_accessible(customer, inspector, configure):
    configure(
        DEV_RECEIVERS=False,
        REQUIRE_HTTPS=True,
        AWS_PRINCIPAL_ARN="arn:aws:iam::111111111111:role/sender",
    )
    customer.page.goto("/portal/add/")
    inspector.check("destinations-choice")
    choose(customer, "Amazon SQS", "sqs:SendMessage")
    customer.page.get_by_label("Address", exact=True).fill(TOPIC_ARN)
    customer.page.keyboard.press("Enter")
    customer.reads(
        "The endpoint was not added", "This is not an address for Amazon SQS. (Example: https://sqs."
    )
    inspector.check("destinations-error")
