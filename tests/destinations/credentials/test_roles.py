"""IAM roles, tested against moto. moto ignores trust policies, so a proxy in front of STS enforces them."""

import logging
import os
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from http.client import HTTPConnection
from urllib.parse import parse_qsl
from uuid import uuid4

import pytest

from scripts.servers.aws import Aws
from tests.support.api.client import errors
from tests.support.brokers.aws import client
from tests.support.brokers.conformance import Conformance, Tunnel, event, send
from tests.support.credentials import deliver, get_cause, http_server, register, retry
from webhooks_app import endpoints
from webhooks_app.core.errors.services.aws import STS_ERRORS
from webhooks_app.destinations import aws_roles
from webhooks_app.destinations.broker import Place
from webhooks_app.destinations.config import Login
from webhooks_app.models import Delivery
from webhooks_app.net.guard import validate_url
from webhooks_app.net.request import NetOptions

pytestmark = pytest.mark.django_db(transaction=True)

PRINCIPAL = "arn:aws:iam::123456789012:role/sender"
ROLE = "arn:aws:iam::222222222222:role/team/webhooks"
HOST_KEY = "AKIAFAKEHOSTIDENTITY"
UNUSED_URL = "sqs+http://localhost:1/222222222222/orders"


@pytest.fixture(scope="module")
def moto():
    with pytest.MonkeyPatch.context() as patch:
        for name in [name for name in os.environ if name.startswith("AWS_")]:
            patch.delenv(name)
        patch.setenv("AWS_EC2_METADATA_DISABLED", "true")
        patch.setenv("AWS_ACCESS_KEY_ID", HOST_KEY)
        patch.setenv("AWS_SECRET_ACCESS_KEY", "fake")
        patch.setenv("AWS_CONFIG_FILE", os.devnull)
        patch.setenv("AWS_SHARED_CREDENTIALS_FILE", os.devnull)
        with Aws() as server:
            yield server


class Sts:
    def __init__(self, port):
        self.port, self.calls, self.error = port, 0, ""
        self.required_id = endpoints.aws_trust_policy("a").external_id

    def __call__(self, request):
        self.calls += 1
        form = dict(parse_qsl(request.body.decode()))
        is_denied = form["Action"] == "AssumeRole" and self.required_id not in (None, form["ExternalId"])
        if self.error or is_denied:
            code = self.error or "AccessDenied"
            return 403, f"<ErrorResponse><Error><Code>{code}</Code></Error></ErrorResponse>".encode()
        with closing(HTTPConnection("127.0.0.1", self.port)) as connection:
            connection.request("POST", "/", request.body, request.headers)
            response = connection.getresponse()
            return response.status, response.read()


@pytest.fixture(autouse=True)
def sts(moto, settings, monkeypatch, tenants):
    settings.WEBHOOKS = {**settings.WEBHOOKS, "DESTINATIONS": ["sqs", "s3"], "AWS_PRINCIPAL_ARN": PRINCIPAL}
    proxy = Sts(moto.port)
    with http_server(proxy) as site:
        monkeypatch.setenv("AWS_ENDPOINT_URL_STS", site.url)
        yield proxy


def customer_client(moto, service):
    """Return a client for the role's account."""
    result = client(moto, service)
    result.meta.events.register(
        "before-send", lambda request, **_: request.headers.update({"x-moto-account-id": "222222222222"})
    )
    return result


@pytest.fixture
def queue(moto):
    """Create a queue in the customer's account, and return the fields of an endpoint that uses TLS."""
    name = uuid4().hex
    customer_client(moto, "sqs").create_queue(QueueName=name)
    with closing(Tunnel(moto.port)) as tunnel:
        yield {
            "url": f"sqs://localhost:{tunnel.port}/222222222222/{name}?region=eu-west-1",
            "authentication": {"role_arn": ROLE, "ca_certificates": tunnel.trust.trusted},
        }


def test_events_reach_the_customers_account(mine, moto, queue, sts, caplog):
    caplog.set_level(logging.DEBUG, "botocore")
    register(mine, **queue)
    assert [deliver().error, deliver().error] == ["", ""]
    assert sts.calls == 3, "the second delivery reuses the credentials"
    assert "SecretAccessKey" not in caplog.text
    url = queue["url"].partition("?")[0].replace("sqs:", "http:")
    received = customer_client(moto, "sqs").receive_message(QueueUrl=url, MaxNumberOfMessages=10)
    assert len(received["Messages"]) == 2


def test_concurrent_deliveries_share_one_role_lookup(sts):
    target = validate_url("https://sqs.example.com/", NetOptions())
    login = Login(role_arn=ROLE, external_id=sts.required_id)
    place = Place(name="a", target=target, path="", options={}, login=login, owner="tenant:a")
    with ThreadPoolExecutor(20) as pool:
        calls = [
            pool.submit(aws_roles.get_role_credentials, place, seconds=30, is_emulated=False)
            for _ in range(20)
        ]
    assert len({call.result().access_key for call in calls}) == 1
    assert sts.calls == 3


STS_OWNER_CODES = ["AccessDenied", "RegionDisabledException", "ValidationError"]
STS_OPERATOR_CODES = [
    "ExpiredToken",
    "ExpiredTokenException",
    "InternalFailure",
    "InvalidClientTokenId",
    "MalformedPolicyDocument",
    "PackedPolicyTooLarge",
    "RequestExpired",
    "ServiceUnavailable",
    "SignatureDoesNotMatch",
    "Throttling",
]


def test_every_sts_error_has_an_expectation():
    assert {row.code for row in STS_ERRORS} == {*STS_OWNER_CODES, *STS_OPERATOR_CODES}


def test_sts_errors(sts):
    url = f"sqs+http://localhost:{sts.port}/222222222222/orders"
    config = Conformance().config(
        url, login=Login(role_arn=ROLE, external_id=sts.required_id), owner="tenant:a"
    )
    for code in [*STS_OWNER_CODES, *STS_OPERATOR_CODES, "SomethingNew"]:
        sts.error = code
        aws_roles.cache.clear()
        (sent,) = send(config, [event(1)])
        if code in STS_OWNER_CODES:
            assert get_cause(sent.result) == ("role_denied", "receiver")
        else:
            assert get_cause(sent.result) == ("sts_unavailable", "sender")
            assert sent.result.body == code.encode()


def test_sts_code_is_stored_with_the_attempt(mine, queue, sts):
    register(mine, **queue)
    sts.error = "SomethingNew"
    assert bytes(deliver().reply_body) == b"SomethingNew"


def test_bucket_on_an_emulator(moto, sts):
    sts.required_id = None
    s3 = customer_client(moto, "s3")
    s3.create_bucket(Bucket="archive", CreateBucketConfiguration={"LocationConstraint": "eu-west-1"})
    url = f"s3+http://localhost:{moto.port}/archive?every=0"
    endpoints.create(url, ["order.*"], "a", authentication={"role_arn": ROLE})
    assert deliver().error == ""
    assert s3.list_objects_v2(Bucket="archive")["KeyCount"] == 1


def test_host_identity_never_reaches_a_destination(api):
    with http_server(lambda _: (503, b"{}")) as destination:
        url = f"sqs+{destination.url}222222222222/orders"
        for tenant, authentication in (("a", {"role_arn": ROLE}), ("b", {"role_arn": ROLE}), ("c", None)):
            register(api(f"tenant:{tenant}"), url, authentication=authentication)
        assert [deliver(tenant).error for tenant in "abc"] == ["unavailable", "unauthorized", "unauthorized"]
    (request,) = destination.requests
    assert "Credential=ASIA" in request.headers["authorization"]
    assert request.headers["x-amz-security-token"]


@pytest.mark.parametrize(
    ("fault", "expected"),
    [
        ({"required_id": "other"}, ("role_denied", "receiver", 1)),
        ({"required_id": None}, ("role_unprotected", "receiver", 1)),
        ({"error": "InvalidClientTokenId"}, ("sts_unavailable", "sender", 0)),
    ],
)
def test_failure_is_explained_and_recoverable(mine, queue, sts, fault, expected):
    register(mine, **queue)
    healthy = dict(vars(sts))
    vars(sts).update(fault)
    assert (*get_cause(deliver()), Delivery.objects.get().step) == expected
    vars(sts).update(healthy)
    aws_roles.cache.clear()
    assert retry().state == "delivered"


@pytest.mark.parametrize(
    ("principal", "code"),
    [
        (None, "sts_unavailable"),
        ("arn:aws:iam::333333333333:root", "sts_unavailable"),
        (ROLE, "role_not_allowed"),
    ],
)
def test_principal_is_checked_again_when_sending(mine, queue, settings, principal, code):
    register(mine, **queue)
    settings.WEBHOOKS = {**settings.WEBHOOKS, "AWS_PRINCIPAL_ARN": principal}
    assert get_cause(deliver())[0] == code


def test_external_id_is_stable_and_belongs_to_one_owner(api, mine):
    trust = mine.post("/aws-trust-policy", {}).json()
    (statement,) = trust["policy"]["Statement"]
    assert statement["Principal"] == {"AWS": PRINCIPAL}
    assert statement["Condition"] == {"StringEquals": {"sts:ExternalId": trust["external_id"]}}
    assert api("partner:p").post("/aws-trust-policy", {"tenant_id": "a"}).json() == trust
    assert api("tenant:b").post("/aws-trust-policy", {"tenant_id": "a"}).status_code == 404
    owners = ({"tenant": "a"}, {"tenant": "b"}, {"partner": "a"}, {})
    assert len({endpoints.aws_trust_policy(**owner).external_id for owner in owners}) == 4
    created = register(mine, UNUSED_URL, authentication={"role_arn": ROLE})
    shown = created["authentication"]
    assert shown["external_id"] == trust["external_id"]
    assert (
        mine.patch(f"/webhooks/{created['id']}", {"authentication": shown}).json()["authentication"] == shown
    )


@pytest.mark.parametrize(
    ("url", "fields", "message"),
    [
        (UNUSED_URL, {"role_arn": PRINCIPAL}, "your own AWS account"),
        (UNUSED_URL, {"role_arn": "webhooks"}, "must be a role ARN"),
        (UNUSED_URL, {"role_arn": ROLE.replace("aws", "aws-cn")}, "partition"),
        (UNUSED_URL, {"external_id": "chosen"}, "cannot be chosen"),
        (UNUSED_URL, {"login": {"password": "x"}}, "cannot be combined"),
        ("http://localhost:1/", {}, "only be used with SQS"),
    ],
)
def test_invalid_role_is_rejected(mine, url, fields, message):
    body = {"url": url, "events": ["*"], "authentication": {"role_arn": ROLE, **fields}}
    assert message.lower() in str(errors(mine.post("/webhooks", body))).lower()
