"""Code and settings that were written for 0.2.0 work, and those written for 0.3.0 still do."""

import json

import pytest
from django.core.checks import run_checks
from django.db import transaction
from rest_framework import serializers

from tests.support.connect.models import RushOrder, registry
from webhooks_app import conf, create_endpoint, emit, endpoints, event_type, event_types
from webhooks_app.destinations import Broker, Failure, InvalidValue, memory
from webhooks_app.exceptions import ConfigurationError, InvalidRequest
from webhooks_app.inbound import InboundWebhook, handlers, webhook_handler
from webhooks_app.models import Attempt
from webhooks_app.ops.doctor import versions
from webhooks_app.worker import inline

from .client import Api, create_key

pytestmark = pytest.mark.django_db
QUEUE_URL = "memory://localhost/orders"


@pytest.fixture(autouse=True)
def _settings(configure):
    configure(QUEUE="poll", DEV_RECEIVERS=True, DESTINATIONS=["memory", f"{__name__}.Picky"])


def deliver(event_type, data):
    """Emit an event, and return the envelope that the last endpoint received."""
    with transaction.atomic():
        emit(event_type, data)
    inline.run()
    return json.loads(memory.records_in("orders")[-1].body)


@pytest.mark.parametrize(
    ("pattern", "matching", "other"),
    [
        ("customer.subscription.[cu]*", "customer.subscription.created", "customer.subscription.deleted"),
        ("customer.subscription.[!d]*", "customer.subscription.updated", "customer.subscription.deleted"),
        ("invoice.[abcdefgh]*", "invoice.created", "invoice.paid"),
        ("[abcdefghijklmnopqrstuvwxyz_]*.paid", "invoice.paid", "Invoice.paid"),
        ("invoice.[cudpfsvm]*", "invoice.paid", "invoice.overdue"),
        ("*[address]*", "account[address].updated", "invoice.paid"),
        ("*[lineItems]*", "order[lineItems].updated", "invoice.paid"),
        ("*[line-items]*", "order[line-items].updated", "invoice.paid"),
        ("*[v2_settings]*", "account[v2_settings].updated", "invoice.paid"),
        ("*[[]id]*", "account[id].updated", "invoice.paid"),
        ("v[0-9].ping", "v2.ping", "va.ping"),
        ("invoice.pai?", "invoice.paid", "invoice.paid.late"),
        ("items[0].*", "items[0].added", "items[1].added"),
        ("v2.core.account[identity].updated", "v2.core.account[identity].updated", "v2.core.account.updated"),
        ("*[requirements]*", "v2.core.account[requirements].updated", "invoice.paid"),
        (
            "v2.core.account[configuration.merchant]*",
            "v2.core.account[configuration.merchant].x",
            "v2.core.account.x",
        ),
        ("v?.core.account[defaults].*", "v2.core.account[defaults].updated", "v2.core.accounts.updated"),
    ],
)
def test_handler_pattern_matches_literally_or_as_a_glob(pattern, matching, other):
    webhook_handler("stripe", pattern)(print)
    called = [
        name
        for name in (matching, other)
        if any(handlers.match_handlers(InboundWebhook("stripe", name, b"")))
    ]
    assert called == [matching]


@pytest.mark.parametrize("name", ["API_VERSION", "NODE_NAME", "QUEUE_NAME", "BULK_QUEUE_NAME"])
@pytest.mark.parametrize("value", [" ", "\n", "\u200b"])
def test_blank_name_is_kept_and_causes_a_warning(configure, name, value):
    configure(**{name: value})
    [message] = [message for message in run_checks(tags=["webhooks"]) if f'"{name}"' in message.msg]
    assert message.id == "webhooks_app.W017"
    assert getattr(conf.current(), name) == value
    create_endpoint(QUEUE_URL, ["*"], format="envelope")
    assert deliver("order.paid", {})["api_version"] == (value if name == "API_VERSION" else "2026-10-01")


@pytest.mark.parametrize("policy", ["strict", "quick", "derived", "explicit"])
def test_setting_gives_every_policy_the_protocol_of_0_1(configure, policy):
    policies = {"derived": {"base": "strict"}, "explicit": {"base": "standard", "default_format": "raw"}}
    configure(POLICY_PROTOCOLS=False, POLICIES=policies, DEFAULT_POLICY=policy)
    url = "http://localhost:8000/"
    endpoint, secret = create_endpoint(url, ["*"])
    shown = Api(create_key())("GET", f"webhooks/{endpoint.public_id}")
    assert (shown["policy"], shown["format"], shown["signing"]) == (policy, "envelope", ["v1"])
    assert secret.startswith("whsec_")
    assert create_endpoint(f"{url}raw", ["*"], format="raw").endpoint.format == "raw"


class Card(serializers.Serializer):
    brand = serializers.CharField()
    number = serializers.CharField(write_only=True)


class Account(serializers.Serializer):
    name = serializers.CharField()
    password = serializers.CharField(write_only=True)
    cards = Card(many=True)
    backup = Card(write_only=True)


def test_write_only_fields_can_be_personal():
    personal = ["password", "cards.number", "backup.brand"]
    definition = event_type("user.made", schema=Account, personal=personal)
    assert set(definition.published_schema["properties"]) == {"name", "cards"}
    create_endpoint(QUEUE_URL, ["*"])
    data = {
        "name": "Ann",
        "password": "x",
        "cards": [{"brand": "a", "number": "1"}],
        "backup": {"brand": "b"},
    }
    assert deliver("user.made", data)["data"] == {"name": "Ann", "cards": [{"brand": "a"}], "backup": {}}


@pytest.mark.parametrize("path", ["pasword", "cards.cvc", "backup.cvc", "password.hash"])
def test_misspelled_personal_field_is_still_rejected(path):
    with pytest.raises(ConfigurationError, match="not in its schema"):
        event_type("user.made", schema=Account, personal=[path])


def test_redacting_a_write_only_field_causes_no_warning(configure):
    event_type("user.made", schema=Account)
    configure(REDACT={"user.*": {"password": "drop", "pasword": "drop"}})
    [message] = [message.msg for message in run_checks(tags=["webhooks"]) if message.id.endswith("W006")]
    assert "pasword" in message


class Picky(Broker):
    kind = "picky"
    ports = {"picky": 7000}

    def check(self, path, options):
        if not path:
            raise InvalidValue("url", "must name a queue")

    def send(self, place, records, results, budget):
        raise LookupError

    def failure(self, error):
        return Failure("target_missing", "no_queue")


def test_custom_destination_rejects_a_url_and_classifies_an_error():
    with pytest.raises(InvalidRequest, match="url: must name a queue"):
        create_endpoint("picky://localhost/", ["*"])
    create_endpoint("picky://localhost/orders", ["*"])
    with transaction.atomic():
        emit("order.paid", {})
    inline.run()
    assert Attempt.objects.values_list("error", "detail").get() == ("target_missing", "no_queue")


def test_old_paths_of_the_destination_types():
    from webhooks_app import topics
    from webhooks_app.core.faults import Fault
    from webhooks_app.net import replies

    assert Fault is topics.InvalidValue is InvalidValue
    assert replies.Failure is Failure


def convert(event_type, data, source, target):
    return data


def test_doctor_reports_endpoints_that_get_new_data_with_an_old_version(configure):
    event_type("user.made", version=2)
    snapshot, _ = create_endpoint(QUEUE_URL, ["order.*"], payload_mode="snapshot", fields=["n"])
    pinned, _ = create_endpoint(QUEUE_URL, ["user.*"], api_version="latest")
    create_endpoint(QUEUE_URL, ["*"])

    def reported():
        text = " ".join(finding.message for finding in versions.check_pinned_versions())
        return [endpoint for endpoint in (snapshot, pinned) if endpoint.public_id in text]

    assert reported() == []
    event_types._types.clear()
    event_type("user.made", version=3)
    assert reported() == [pinned]
    configure(API_VERSION="2027-01-01")
    assert reported() == [snapshot, pinned]
    configure(PIN_SNAPSHOT_ENDPOINTS=False)
    assert reported() == [pinned]
    configure(PAYLOAD_CONVERTER=f"{__name__}.convert")
    assert reported() == []


def test_sending_new_data_with_an_old_version_is_logged_once(configure, caplog):
    create_endpoint(QUEUE_URL, ["*"], format="envelope", payload_mode="snapshot", fields=["n"])
    configure(API_VERSION="2027-02-03")
    assert [deliver("order.paid", {"n": 1})["api_version"] for _ in range(2)] == ["2026-10-01"] * 2
    assert caplog.text.count("PAYLOAD_CONVERTER") == 1


def test_setting_unpins_existing_and_new_snapshot_endpoints(configure):
    options = {"format": "envelope", "payload_mode": "snapshot", "fields": ["n"]}
    existing, _ = create_endpoint(QUEUE_URL, ["order.*"], **options)
    configure(PIN_SNAPSHOT_ENDPOINTS=False)
    new, _ = create_endpoint(QUEUE_URL, ["user.*"], **options)
    configure(API_VERSION="2027-01-01")
    assert [deliver(name, {})["api_version"] for name in ("order.paid", "user.made")] == ["2027-01-01"] * 2
    assert endpoints.get(existing).api_version is new.api_version is None
    with pytest.raises(InvalidRequest, match="api_version: must be null"):
        endpoints.update(existing, api_version="latest")
    assert endpoints.update(existing, api_version="latest", payload_mode="thin").api_version == "2027-01-01"


@pytest.mark.parametrize("listing", ["events", "deliveries"])
def test_events_are_found_by_the_name_of_a_proxy_model(monkeypatch, listing):
    monkeypatch.setattr("webhooks_app.actions.deliveries.search.apps", registry)
    create_endpoint(QUEUE_URL, ["*"])
    instance = RushOrder(pk=7)
    instance._state.adding = False
    with transaction.atomic():
        # Version 0.2.0 stored the first kind of owner for this instance.
        for owner in (("rushorder", 7), instance, ("order", 8), ("invoice", 7)):
            emit("order.paid", {}, owner=owner)
    inline.fan_out()
    api = Api(create_key())
    expected = {"rushorder&owner_id=7": 2, "order&owner_id=7": 1, "order": 2, "invoice": 1}
    assert {query: len(api("GET", f"{listing}?owner_kind={query}")["data"]) for query in expected} == expected
