"""Reading an endpoint and writing it back changes nothing, even if the outside world has changed since."""

from datetime import timedelta

import pytest
import trustme
from django.utils import timezone

from tests.support.api.client import Api
from tests.support.brokers.pubsub import make_key_file
from tests.support.pages.rows import OPERATOR
from tests.support.pipeline.fixtures import clock
from webhooks_app import endpoints, event_types
from webhooks_app.actions.access.actor import PERMISSIONS
from webhooks_app.actions.access.api_keys import create_api_key
from webhooks_app.actions.endpoints.lifecycle import disable
from webhooks_app.actions.endpoints.register import register_endpoint
from webhooks_app.api.serializers.webhooks import WebhookUpdate
from webhooks_app.conf.definition import PORTAL_OPTIONS
from webhooks_app.core.addresses.pasted import convert_address
from webhooks_app.destinations.kinds import KINDS
from webhooks_app.event_types import event_type
from webhooks_app.exceptions import InvalidRequest
from webhooks_app.models import AuditEntry, Endpoint, EndpointState
from webhooks_app.net import guard
from webhooks_app.portal.destination_types import get_destination_types

from .editing import Editor, portal

__all__ = ["clock", "portal"]

URL = "https://one.customer.com/in"
OTHER_URL = "https://two.customer.com/in"
SLACK = "https://hooks.slack.com/services/T1/B1/hush"
DISCORD = "https://discord.com/api/webhooks/1/" + "t" * 40
TEAMS = "https://a.logic.azure.com/workflows/ab/triggers/manual/paths/invoke?sig=hush"
OAUTH = {"token_url": "https://login.customer.com/token", "client_id": "shop", "client_secret": "hush"}
HEADERS = [
    {"name": "X-Team", "value": "blue"},
    {"name": "Authorization", "value": "Bearer hush"},
    {"name": "X-Api-Key", "value": "hush"},
]
OPTIONS = {
    "plain": {},
    "pull": {"pull": True, "url": None},
    "slack": {"url": SLACK, "format": "slack"},
    "discord": {"url": DISCORD, "format": "discord"},
    "teams": {"url": TEAMS, "format": "teams"},
    "oauth": {"authentication": {"oauth": OAUTH}},
    "headers": {"headers": HEADERS},
    "filter": {
        "filter": {"data.origin": "https://eu.shop.example", "data.seller": "sales@example.com"},
        "channels": ["eu", "us"],
        "description": "https://shop.example: ask sales@example.com",
    },
    "snapshot": {"payload_mode": "snapshot", "fields": ["total"], "identity_ids": ["7"]},
    "cloudevents": {"format": "cloudevents", "source": "/orders", "api_version": "latest", "method": "PUT"},
    "paced": {
        "rate_limit": {"per_second": 0.5},
        "debounce": {"quiet_seconds": 30},
        "batch": {"max_events": 10},
    },
    "ordered": {"ordering": "fifo", "receipts": True, "metadata": {"team": "a=b"}, "external_id": "42"},
    "policy": {"policy": "quick", "policy_overrides": {"waits": [60, 90], "breaker": False}},
    "disabled": {"enabled": False, "events": []},
}
BROKERS = [kind for kind in KINDS if kind != "memory"]


@pytest.fixture(autouse=True)
def _world(portal, configure):
    event_type("order.paid")
    hosts = ("*.amazonaws.com", "*.googleapis.com", "*.example.com", "*.customer.com", "*.slack.com")
    configure(
        DESTINATIONS=list(KINDS),
        STATIC_HOSTS=dict.fromkeys((*hosts, "discord.com", "*.logic.azure.com"), ("127.0.0.1",)),
        AWS_PRINCIPAL_ARN="arn:aws:iam::111111111111:role/sender",
        PULL_ENDPOINTS=True,
        PORTAL_OPTIONS=PORTAL_OPTIONS,
    )


@pytest.fixture
def lose_hosts(configure, monkeypatch):
    """Return a function after which no host name resolves."""

    def fail(host, timeout):
        raise guard.ResolutionError("not_found")

    def lose():
        monkeypatch.setattr(guard, "look_up", fail)
        configure(STATIC_HOSTS={})

    return lose


@pytest.fixture
def api():
    return Api(create_api_key(OPERATOR, name="Tests", scope="platform", permissions=PERMISSIONS).key)


def register(**options):
    values = {"url": URL, "events": ["order.*"], "tenant_id": "acme", **options}
    return register_endpoint(OPERATOR, values).endpoint


def read_writable(api, endpoint):
    shown = api.get(f"/webhooks/{endpoint.public_id}").json()
    return {name: shown[name] for name in WebhookUpdate().fields if name in shown}


def patch(api, endpoint, body):
    return api.patch(f"/webhooks/{endpoint.public_id}", body)


@pytest.fixture
def check_write_back(portal, admin_client, api):
    def read_rows():
        return [
            list(model.objects.order_by("pk").values()) for model in (Endpoint, EndpointState, AuditEntry)
        ]

    def check(endpoint):
        before = read_rows()
        for editor in (portal, Editor(admin_client, is_admin=True)):
            editor.save()
            assert read_rows() == before
        response = patch(api, endpoint, read_writable(api, endpoint))
        assert response.status_code == 200, response.text
        assert read_rows() == before

    return check


@pytest.mark.slow
@pytest.mark.parametrize("kind", OPTIONS)
def test_endpoint_is_unchanged(check_write_back, lose_hosts, kind):
    endpoint = register(**OPTIONS[kind])
    check_write_back(endpoint)
    lose_hosts()
    check_write_back(endpoint)


@pytest.mark.slow
@pytest.mark.parametrize("kind", [*BROKERS, "role"])
def test_broker_is_unchanged(check_write_back, lose_hosts, kind):
    password = make_key_file() if kind == "pubsub" else "hush-hush"
    authentication = {"login": {"username": "shop", "password": password}}
    if kind == "role":
        kind = "sqs"
        authentication = {"role_arn": "arn:aws:iam::123456789012:role/events"}
    url = convert_address(kind, get_destination_types()[kind].example)
    endpoint = register(url=url, authentication=authentication)
    check_write_back(endpoint)
    lose_hosts()
    check_write_back(endpoint)


def test_expired_endpoint_is_unchanged_and_cannot_be_enabled(check_write_back, api, clock):
    endpoint = register(expires_at=(timezone.now() + timedelta(minutes=1)).replace(microsecond=123_456))
    check_write_back(endpoint)
    clock.advance(minutes=2)
    disable(OPERATOR, endpoint, reason="expired")
    check_write_back(endpoint)
    assert patch(api, endpoint, {**read_writable(api, endpoint), "enabled": True}).status_code == 400
    assert patch(api, endpoint, {"expires_at": "2001-01-01T00:00:00Z"}).status_code == 400


def test_expired_certificate_blocks_no_other_change(check_write_back, portal, clock):
    authority = trustme.CA()

    def issue():
        issued = authority.issue_cert("sender.test", not_after=timezone.now() + timedelta(minutes=1))
        certificate = issued.cert_chain_pems[0].bytes().decode()
        return {"certificate": certificate, "key": issued.private_key_pem.bytes().decode()}

    other = issue()
    endpoint = register(authentication={"client_certificate": issue(), "oauth": OAUTH})
    clock.advance(minutes=2)
    check_write_back(endpoint)
    assert portal.save(oauth_scope="events").authentication["oauth"]["scope"] == "events"
    with pytest.raises(InvalidRequest, match="has expired"):
        endpoints.update(endpoint, authentication={"client_certificate": other})


def test_field_that_became_personal_blocks_no_other_change(check_write_back):
    endpoint = endpoints.update(register(), payload_mode="fat")
    event_types._types.clear()  # A new deployment changes the definition.
    event_type("order.paid", personal=["email"])
    check_write_back(endpoint)


@pytest.mark.parametrize("kind", ["plain", "slack"])
def test_only_a_new_url_is_looked_up(api, lose_hosts, kind):
    endpoint = register(**OPTIONS[kind])
    url = OPTIONS[kind].get("url", URL)
    lose_hosts()
    assert patch(api, endpoint, {"url": url, "enabled": False}).json()["enabled"] is False
    assert endpoints.update(endpoint, url=f" {url}", description="Gone").url == endpoint.url
    for new_url in (f"{url}2", "", "https://["):
        assert patch(api, endpoint, {"url": new_url}).status_code == 400


def test_only_a_new_token_url_is_looked_up(portal, lose_hosts):
    endpoint = register(authentication={"oauth": OAUTH})
    lose_hosts()
    assert portal.save(oauth_scope="events").authentication["oauth"]["scope"] == "events"
    endpoints.update(endpoint, authentication={"oauth": OAUTH})
    with pytest.raises(InvalidRequest, match="does not resolve"):
        endpoints.update(endpoint, authentication={"oauth": {**OAUTH, "token_url": OTHER_URL}})


def test_pull_endpoint_gets_no_url(api):
    assert patch(api, register(**OPTIONS["pull"]), {"url": URL}).status_code == 400


@pytest.mark.parametrize(
    ("kind", "changes", "warning"),
    [
        ("discord", {"url": OTHER_URL, "format": "envelope"}, "keeps the chat service's rate limit"),
        ("slack", {"rate_limit": None}, "has no rate limit"),
        ("snapshot", {"api_version": None}, "is no longer pinned"),
        ("discord", {"url": OTHER_URL, "format": "envelope", "rate_limit": None}, None),
        ("slack", {"description": "New"}, None),
        ("paced", {"rate_limit": None}, None),
        ("cloudevents", {"api_version": None}, None),
    ],
)
def test_explicit_value_that_overrides_an_automatic_one_has_a_warning(api, kind, changes, warning):
    endpoint = register(**OPTIONS[kind])
    body = {**read_writable(api, endpoint), **changes}
    result = patch(api, endpoint, body).json()
    assert (result["rate_limit"], result["api_version"]) == (body["rate_limit"], body["api_version"])
    assert [warning in text for text in result["warnings"]] == ([True] if warning else [])
    assert patch(api, endpoint, body).json()["warnings"] == []
