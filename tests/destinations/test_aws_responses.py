"""Classification of AWS responses that moto does not produce, for whole requests and single events."""

import hmac
import json
from base64 import b64encode
from collections.abc import Sequence
from dataclasses import replace
from hashlib import md5, sha256
from typing import Any
from urllib.parse import urlsplit

import pytest

from tests.support.brokers.aws import KEYS, SqsCase
from tests.support.brokers.conformance import errors, event, send
from webhooks_app.core.states import AttemptResult
from webhooks_app.core.validation import InvalidValue
from webhooks_app.destinations import https
from webhooks_app.destinations.config import Login
from webhooks_app.destinations.kinds import get_broker
from webhooks_app.net.request import Request

from .aws_responses import EVENTS, KINESIS, S3, SNS, SQS, Responder, Service, as_json, as_xml, json_response


@pytest.fixture(autouse=True)
def _settings(settings: Any) -> None:
    chosen = ["sqs", "sns", "eventbridge", "kinesis", "s3"]
    settings.WEBHOOKS = {**settings.WEBHOOKS, "DESTINATIONS": chosen, "EXTRA_PORTS": [8443]}


def send_events(monkeypatch: Any, url: str, response: Responder, count: int = 1) -> tuple[list[str], Service]:
    """Send some events; return their error codes."""
    service = Service(response)
    monkeypatch.setattr(https, "transport", lambda: service)
    sent = send(SqsCase().config(url), [event(number) for number in range(count)])
    assert "hunter2" not in repr(sent)
    return errors(sent), service


@pytest.mark.parametrize("bucket", ["data--euw1-az1--x-s3", "point--euw1-az1--xa-s3"])
def test_endpoints_do_not_share_a_directory_bucket_session(monkeypatch: Any, bucket: str):
    """A session that one tenant's key has opened would also authorize another tenant's requests."""
    session = (
        "<CreateSessionResult><Credentials><AccessKeyId>SESSION</AccessKeyId><SecretAccessKey>s</SecretAccessKey>"
        "<SessionToken>t</SessionToken><Expiration>2999-01-01T00:00:00Z</Expiration></Credentials>"
        "</CreateSessionResult>"
    )
    service = Service(
        lambda request: json_response(200, session if request.method == "GET" else "", ETag="a")(request)
    )
    monkeypatch.setattr(https, "transport", lambda: service)
    for key in ("FIRST", "SECOND"):
        config = SqsCase().config(S3.replace("bucket", bucket), login=Login(key, "secret"))
        assert errors(send(config, [event(1)])) == [""]
        assert f"Credential={key}/" in dict(service.asked[-1].headers)["Authorization"]


@pytest.mark.parametrize(
    ("url", "status", "body", "error"),
    [
        (SQS, 403, as_json("InvalidClientTokenId"), "unauthorized"),
        (SQS, 400, as_json("QueueDoesNotExist"), "target_missing"),
        (SQS, 400, as_json("RequestThrottled"), "throttled"),
        (SQS, 400, as_json("KmsInvalidState"), "unavailable"),
        (SQS, 400, as_json("BatchRequestTooLong"), "payload_too_large"),
        (SQS, 500, as_json("InternalError", "The request took too long"), "unavailable"),
        (S3, 400, as_xml("RequestTimeout", "The upload took too long"), "unavailable"),
        (S3, 429, as_xml("Busy", "The rate is over the limit"), "throttled"),
        (SQS, 500, "", "unavailable"),
        (SQS, 200, "<html>Please log in</html>", "invalid_response"),
        (SNS, 403, f"<ErrorResponse>{as_xml('AuthorizationError')}</ErrorResponse>", "unauthorized"),
        (SNS, 404, f"<ErrorResponse>{as_xml('NotFound')}</ErrorResponse>", "target_missing"),
        (EVENTS, 400, as_json("UnrecognizedClientException"), "unauthorized"),
        (EVENTS, 400, as_json("ValidationException", "Total size … is over the limit"), "payload_too_large"),
        (KINESIS, 400, as_json("AccessDeniedException"), "unauthorized"),
        (KINESIS, 400, as_json("ResourceNotFoundException"), "target_missing"),
        (KINESIS, 400, as_json("ValidationException", "something else"), "unavailable"),
        (S3, 403, as_xml("SignatureDoesNotMatch"), "unauthorized"),
        (S3, 403, as_xml("RequestTimeTooSkewed"), "unavailable"),
        (S3, 404, as_xml("NoSuchBucket"), "target_missing"),
        (S3, 301, as_xml("PermanentRedirect"), "target_missing"),
        (S3, 400, as_xml("AuthorizationHeaderMalformed"), "target_missing"),
        (S3, 503, as_xml("SlowDown"), "throttled"),
        (S3, 502, "<html>Bad gateway</html>", "unavailable"),
        (S3, 200, "<html>Please log in</html>", "invalid_response"),
    ],
)
def test_request_errors_are_classified(monkeypatch: Any, url: str, status: int, body: Any, error: str):
    found, service = send_events(monkeypatch, url, json_response(status, body))
    assert found == [error]
    assert len(service.asked) == 1, "nothing is repeated, and nobody followed"


def _entries(rows: Sequence[str], **more: str) -> list[dict[str, str]]:
    return [{"ErrorCode": each, "ErrorMessage": "…"} if each else more for each in rows]


@pytest.mark.parametrize(
    ("url", "body", "expected"),
    [
        (
            SQS,
            {
                "Successful": [{"Id": "1", "MessageId": "m", "MD5OfMessageBody": "d"}],
                "Failed": [
                    {"Id": "2", "SenderFault": True, "Code": "InvalidParameterValue"},
                    {"Id": "0", "SenderFault": False, "Code": "InternalError"},
                ],
            },
            ["unavailable", "", "refused"],
        ),
        (
            EVENTS,
            {"Entries": _entries(["", "ThrottlingException", "MalformedDetail"], EventId="e")},
            ["", "throttled", "refused"],
        ),
        (
            KINESIS,
            {
                "Records": _entries(
                    ["ProvisionedThroughputExceededException", "InternalFailure", ""],
                    SequenceNumber="1",
                    ShardId="s",
                )
            },
            ["throttled", "unavailable", ""],
        ),
        (KINESIS, {"Records": _entries([""], SequenceNumber="1", ShardId="s")}, ["invalid_response"] * 3),
    ],
)
def test_each_event_has_its_own_result(monkeypatch: Any, url: str, body: Any, expected: list[str]):
    assert send_events(monkeypatch, url, json_response(200, body), 3)[0] == expected


@pytest.mark.parametrize("code", ["InternalFailure", "InternalException", "KmsDisabled", "SomethingNew"])
@pytest.mark.parametrize("url", [EVENTS, KINESIS, SQS])
def test_entry_error_that_is_not_about_the_content_is_temporary(monkeypatch: Any, url: str, code: str):
    failed = [{"Id": "0", "SenderFault": True, "Code": code}]
    body = {"Entries": _entries([code]), "Records": _entries([code]), "Failed": failed}
    assert send_events(monkeypatch, url, json_response(200, body))[0] == ["unavailable"]


@pytest.mark.parametrize(
    ("code", "error", "checks"), [("ResourceNotFoundException", "target_missing", 2), ("AccessDenied", "", 1)]
)
def test_eventbridge_bus_is_checked_if_permitted(monkeypatch: Any, code: str, error: str, checks: int):
    def respond(request: Request) -> AttemptResult:
        is_put = b"Entries" in request.body
        return (
            json_response(200, {"Entries": [{"EventId": "e"}]})
            if is_put
            else json_response(400, as_json(code))
        )(request)

    service, config = Service(respond), SqsCase().config(EVENTS.replace("default", "typo"))
    monkeypatch.setattr(https, "transport", lambda: service)
    assert errors(send(config, [event(1)]) + send(config, [event(2)])) == [error] * 2
    assert sum(b"Entries" not in request.body for request in service.asked) == checks


def test_eventbridge_bus_is_checked_again_if_a_lost_revision_names_another(monkeypatch: Any):
    def respond(request: Request) -> AttemptResult:
        if b"Entries" in request.body:
            return json_response(200, {"Entries": [{"EventId": "e"}]})(request)
        is_missing = b"typo" in request.body
        return json_response(400 if is_missing else 200, as_json("ResourceNotFoundException"))(request)

    monkeypatch.setattr(https, "transport", lambda: Service(respond))
    lost = SqsCase().config(EVENTS.replace("default", "orders"))
    config = replace(lost, url=EVENTS.replace("default", "typo"))
    assert errors(send(lost, [event(1)]) + send(config, [event(2)])) == ["", "target_missing"]


def test_event_that_fails_a_request_is_isolated(monkeypatch: Any):
    def respond(request: Request) -> AttemptResult:
        entries = json.loads(request.body)["Entries"]
        if any("evt_3" in each["MessageBody"] for each in entries):
            return json_response(400, as_json("BatchRequestTooLong"))(request)
        return json_response(200, {"Successful": [{"Id": each["Id"], "MessageId": "m"} for each in entries]})(
            request
        )

    assert send_events(monkeypatch, SQS, respond, 6)[0] == ["", "", "", "payload_too_large", "", ""]


@pytest.mark.parametrize("url", [SQS, SNS, EVENTS, KINESIS, S3])
def test_requests_name_the_product_outside_the_signature(monkeypatch: Any, settings: Any, url: str):
    settings.WEBHOOKS = {**settings.WEBHOOKS, "PRODUCT_NAME": "Acme"}
    _, service = send_events(monkeypatch, url, json_response(500, ""))
    headers = [(name.lower(), value) for name, value in service.asked[0].headers]
    assert [value for name, value in headers if name == "user-agent"] == ["Acme-Webhooks/1.0"]
    assert "user-agent" not in dict(headers)["authorization"]


def test_server_environment_does_not_leak_into_requests(monkeypatch: Any, caplog: Any):
    """The server's role, settings and platform are not sent, and events are not logged."""
    caplog.set_level("DEBUG")
    ours = {
        "AWS_ACCESS_KEY_ID": "AKIDOURS",
        "AWS_SECRET_ACCESS_KEY": "ours",
        "AWS_SESSION_TOKEN": "ours",
        "AWS_PROFILE": "ours",
        "AWS_ENDPOINT_URL": "https://ours.example.com",
        "AWS_USE_FIPS_ENDPOINT": "true",
        "AWS_REGION": "us-west-2",
    }
    for name, value in ours.items():
        monkeypatch.setenv(name, value)
    _, service = send_events(monkeypatch, SQS.replace("eu-west-1", "ap-south-2"), json_response(500, ""))
    (request,) = service.asked
    headers = {name.lower(): value for name, value in request.headers}
    assert request.url == "https://sqs.ap-south-2.amazonaws.com/"
    assert f"Credential={KEYS.username}/" in headers["authorization"]
    assert "/ap-south-2/sqs/" in headers["authorization"]
    assert "ours" not in repr(headers).lower()
    assert "user-agent" not in headers
    assert "evt_0" not in caplog.text
    assert errors(send(SqsCase().config(SQS, login=Login()), [event(1)])) == ["unauthorized"]
    assert len(service.asked) == 1


def test_each_webhook_signs_with_its_own_login(monkeypatch: Any):
    _, service = send_events(monkeypatch, S3, json_response(500, ""))
    send(SqsCase().config(S3, login=Login("AKIDOTHER", "other")), [event(0)])
    keys = [dict(request.headers)["Authorization"].split("/")[0] for request in service.asked]
    assert keys == [f"AWS4-HMAC-SHA256 Credential={KEYS.username}", "AWS4-HMAC-SHA256 Credential=AKIDOTHER"]


@pytest.mark.parametrize(
    "url", [SQS, SNS, EVENTS, KINESIS, f"{S3}/it's%20(new)", SQS.replace(".com/", ".com:8443/")]
)
def test_signature_matches_the_sent_request(monkeypatch: Any, url: str):
    """moto does not verify signatures, so the test recomputes the signature of the outgoing request."""
    _, service = send_events(monkeypatch, url, json_response(500, ""))
    (request,) = service.asked
    assert (
        _signature(request, KEYS.password)
        == dict(request.headers)["Authorization"].partition("Signature=")[2]
    )


def _signature(request: Request, secret: str) -> str:
    """Return the AWS Signature Version 4 of a request."""
    parts = urlsplit(request.url)
    headers = {name.lower(): value for name, value in request.headers} | {"host": parts.netloc}
    authorization = headers["authorization"]
    scope, signed = (
        authorization.partition("/")[2].partition(",")[0],
        authorization.partition("SignedHeaders=")[2].partition(",")[0],
    )
    body = headers.get("x-amz-content-sha256") or sha256(request.body).hexdigest()
    rows = [f"{name}:{headers[name]}" for name in signed.split(";")]
    canonical_request = "\n".join([request.method, parts.path, parts.query, *rows, "", signed, body])
    text = "\n".join(
        ["AWS4-HMAC-SHA256", headers["x-amz-date"], scope, sha256(canonical_request.encode()).hexdigest()]
    )
    key = f"AWS4{secret}".encode()
    for step in scope.split("/"):
        key = hmac.digest(key, step.encode(), "sha256")
    return hmac.digest(key, text.encode(), "sha256").hex()


def test_objects_use_only_an_md5_checksum(monkeypatch: Any):
    _, service = send_events(
        monkeypatch, "s3://storage.googleapis.com/bucket?region=auto", json_response(500, "")
    )
    (request,) = service.asked
    headers = {name.lower(): value for name, value in request.headers}
    assert headers["content-md5"] == b64encode(md5(request.body).digest()).decode()
    assert not [name for name in headers if "checksum" in name or "trailer" in name]
    assert "/auto/s3/" in headers["authorization"]
    assert request.url.startswith("https://storage.googleapis.com/bucket/")


@pytest.mark.parametrize(
    "url",
    [
        "sqs://sqs.eu-west-1.amazonaws.com/orders",
        "sns://sns.eu-west-1.amazonaws.com/orders",
        "events://events.eu-west-1.amazonaws.com/",
        "kinesis://kinesis.eu-west-1.amazonaws.com/a/b",
        "s3://s3.eu-west-1.amazonaws.com/",
    ],
)
def test_url_validation(url: str):
    broker = get_broker(url)
    assert broker is not None
    with pytest.raises(InvalidValue, match="must have a path such as"):
        broker.check(url.split("/", 3)[3], {})
    with pytest.raises(InvalidValue, match="must name a region"):
        broker.check(broker.example, {"region": "eu west"})
