"""NATS errors from a mock, and the limits of a real server."""

import json
from contextlib import contextmanager

import pytest

from scripts.services import Nats
from tests.support.brokers import reading
from tests.support.brokers.conformance import Conformance, errors, event, send
from tests.support.brokers.nats import administrator
from tests.support.brokers.nats_topics import publish
from tests.support.plugins.servers import requires
from webhooks_app.core.errors.services.nats import ERRORS
from webhooks_app.destinations.config import Login
from webhooks_app.topics.subscriptions import create_subscription

from .support import check, parse_cases, read_error, scripted, send_one

PUBLISH_CASES = parse_cases("""
    owner unauthorized permissions      | -ERR | Permissions Violation for Subscription to "a"
    owner unauthorized login_too_long   | -ERR | Maximum Control Line Exceeded
    owner unauthorized login            | -ERR | Authorization Violation
    owner unauthorized login            | -ERR | User Authentication Expired
    nobody unavailable timeout          | -ERR | Authentication Timeout
    owner tls required                  | -ERR | Secure Connection - TLS Required
    owner throttled connections         | -ERR | maximum account active connections exceeded
    owner throttled connections         | -ERR | Connection throttling is active. Please try again later.
    owner throttled subscriptions       | -ERR | maximum subscriptions exceeded
    owner unavailable max_payload       | -ERR | Maximum Payload Violation
    operator unavailable slow_consumer  | -ERR | Slow Consumer
    owner reset closed                  | -ERR | Stale Connection
    owner invalid_response protocol     | -ERR | Parser Error
    owner invalid_response protocol     | -ERR | Unknown Protocol Operation
    owner invalid_response protocol     | -ERR | Invalid Client Protocol
    owner invalid_response protocol     | -ERR | Attempted To Connect To Route Port
    owner unavailable invalid_subject   | -ERR | Invalid Subject
    producer payload_too_large          | 10054 10097
    owner throttled                     | 10002 10023 10028 10047 10077 10167
    owner target_missing                | 10039 10060 10076
    owner unavailable                   | 10070 10071 10109 10111 10118 10165 10166 19999
    nobody unavailable                  | 10008 10158
    owner unavailable                   | 429 | Too Many Requests
""")
CONSUMER_CASES = parse_cases("""
    owner throttled                     | 10026 10121
    owner target_missing                | 10059 10093
    owner in_use                        | 10099 10100
    operator unsupported_start          | 10101
    owner unavailable                   | 10119 19999
    nobody unavailable                  | 10014
""")
PULL_CASES = parse_cases("""
    nobody unavailable leader_changed   | 409 | Leadership Change
    nobody unavailable consumer_deleted | 409 | Consumer Deleted
    owner throttled consumer_limit      | 409 | Exceeded MaxWaiting
    owner throttled consumer_limit      | 409 | Exceeded MaxRequestExpires of 1ms
    owner throttled consumer_limit      | 409 | Exceeded MaxRequestBatch of 9999
    owner unavailable                   | 409 | Consumer is push based
    owner unavailable                   | 400 423 503 499
""")
RESPONSES = {
    "STREAM.NAMES": {"streams": ["a"], "total": 1},
    "CONSUMER.": {"name": "a", "stream_name": "a", "config": {}, "created": "2026-01-01T00:00:00Z"},
}
ADMIN = "authorization { user: admin, password: admin }"
LOGIN = {"login": {"username": "admin", "password": "admin"}}


def encode_message(reply_subject, body):
    data = json.dumps(body)
    return f"MSG {reply_subject} SID {len(data)}\r\n{data}\r\n"


def encode_error(case, reply_subject):
    if case.code == "-ERR":
        return f"-ERR '{case.message}'\r\n"
    if len(case.code) == 5:
        return encode_message(reply_subject, {"error": {"code": 400, "err_code": int(case.code)}})
    head = f"NATS/1.0 {case.code} {case.message}".strip() + "\r\n\r\n"
    return f"HMSG {reply_subject} SID {len(head)} {len(head)}\r\n{head}\r\n"


@contextmanager
def failing(subject_part, case):
    """Run a server that returns an error for the subjects that contain `subject_part`."""

    def converse(stream, write):
        write(b'INFO {"headers": true, "max_payload": 1000000, "version": "2.10.0"}\r\n')
        subscriptions = {}
        while words := stream.readline().decode().split():
            if words[0] == "PING":
                write(b"PONG\r\n")
            elif words[0] == "SUB":
                subscriptions[words[1].rstrip("*")] = words[-1]
            elif words[0] in ("PUB", "HPUB"):
                stream.read(int(words[-1]) + 2)
                _, subject, reply_subject, *_ = words
                if subject_part in subject:
                    response = encode_error(case, reply_subject)
                else:
                    body = next(body for part, body in RESPONSES.items() if part in subject)
                    response = encode_message(reply_subject, body)
                sid = subscriptions[reply_subject.rpartition(".")[0] + "."]
                write(response.replace(" SID ", f" {sid} ").encode())

    with scripted(converse) as port:
        yield f"nats://localhost:{port}/orders"


def test_every_row_has_a_case():
    cases = PUBLISH_CASES + CONSUMER_CASES + PULL_CASES
    assert set(ERRORS) <= {ERRORS.find(case.code, case.message) for case in cases}


@pytest.mark.parametrize("case", PUBLISH_CASES, ids=str)
def test_sending(case):
    with failing("orders", case) as url:
        check(case, send_one(url), url)


@pytest.mark.django_db
@pytest.mark.parametrize(("subject", "cases"), [("CONSUMER.", CONSUMER_CASES), ("MSG.NEXT", PULL_CASES)])
def test_reading(subject, cases):
    for case in cases:
        with failing(subject, case) as url:
            assert read_error(url) == ("in_use" if case.error == "in_use" else f"{case.error} {case.detail}")


@requires("nats-server")
@pytest.mark.django_db(transaction=True)
@pytest.mark.parametrize(
    ("limits", "count"),
    [("max_request_batch: 256", 600), ("max_request_batch: 25", 50), ("max_ack_pending: 10", 50)],
)
def test_reader_adapts_to_the_servers_limits(limits, count):
    with Nats(ADMIN, limits=limits) as server:
        for number, name in enumerate("ab"):
            with administrator(server) as ask:
                ask(f"STREAM.CREATE.{name}", {"name": name, "subjects": [f"o.{name}"]})
            records = [reading.event(number * count + index) for index in range(count)]
            publish(server, f"o.{name}", f"Content-Type: {reading.STRUCTURED}", records)
        url = f"nats://localhost:{server.port}/o.%3E"
        create_subscription(reading.OPERATOR, url=url, start="earliest", authentication=LOGIN)
        with reading.worker():
            reading.until(lambda: len(reading.written()) == 2 * count)
    assert [number for number in reading.written() if number < count] == list(range(count))


@requires("nats-server")
@pytest.mark.django_db
def test_work_queue_cannot_start_at_latest():
    with Nats(ADMIN) as server, administrator(server) as ask:
        ask("STREAM.CREATE.work", {"name": "work", "subjects": ["work"], "retention": "workqueue"})
        error = read_error(f"nats://localhost:{server.port}/work", start="latest", authentication=LOGIN)
    assert error == "unsupported_start 10101"


@requires("nats-server")
def test_accounts_size_limit_fails_only_the_large_event():
    account = "jetstream: enabled, users: [{user: admin, password: admin}], limits: {max_payload: 5000}"
    with Nats(f"accounts {{ shop {{ {account} }} }}") as server, administrator(server) as ask:
        ask("STREAM.CREATE.orders", {"name": "orders", "subjects": ["orders"]})
        config = Conformance().config(f"nats://localhost:{server.port}/orders", login=Login("admin", "admin"))
        assert errors(send(config, [event(1, size=6_000), event(2)])) == ["payload_too_large", ""]
