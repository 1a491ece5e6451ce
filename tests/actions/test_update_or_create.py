"""`endpoints.update_or_create()` is safe to repeat and to race."""

from datetime import timedelta
from functools import partial

import pytest
import trustme
from django.db import connection, transaction
from django.test.utils import CaptureQueriesContext
from django.utils import timezone

from tests.support.actions.builders import URL, partner, tenant, together
from webhooks_app import endpoints, event_type
from webhooks_app.actions.endpoints import update_or_create as action
from webhooks_app.exceptions import InvalidRequest, LimitReached, NotFound, PermissionDenied
from webhooks_app.models import AuditEntry, Endpoint, EndpointState, Job

pytestmark = pytest.mark.django_db

CERTIFICATE = trustme.CA().issue_cert("client.customer.com")
CLIENT_CERTIFICATE = {
    "certificate": CERTIFICATE.cert_chain_pems[0].bytes().decode(),
    "key": CERTIFICATE.private_key_pem.bytes().decode(),
}
OAUTH = {"token_url": "https://login.customer.com/token", "client_id": "shop", "client_secret": "hush"}
OPT_IN = {"acknowledged_fields": ["order.paid:email"]}
OPTIONS = {
    "defaults": {},
    "enabled": {"enabled": True},
    "disabled": {"enabled": False},
    "headers": {"headers": {"Authorization": "Bearer hush", "X-Team": "blue"}},
    "oauth": {"authentication": {"oauth": OAUTH}},
    "certificate": {"authentication": {"client_certificate": CLIENT_CERTIFICATE}},
    "fat": {"payload_mode": "fat", **OPT_IN},
    "snapshot": {"payload_mode": "snapshot", "fields": ["total", "email"], "api_version": None, **OPT_IN},
    "pinned": {"api_version": "latest"},
    "cloudevents": {"format": "cloudevents", "source": None},
    "chat": {"url": "https://hooks.slack.com/services/T0/B0/hush", "rate_limit": None},
    "creation": {"secret": "whsec_" + "Ab1" * 14 + "8=", "signing": ["v1"], "environment": "test"},
    "derived": dict.fromkeys(("policy", "ordering", "max_in_flight", "format")),
    "nulls": dict.fromkeys(("description", "metadata", "channels", "filter", "policy_overrides", "batch")),
    "empty": {"metadata": {}, "channels": [], "headers": {}, "fields": [], "acknowledged_fields": []},
    "many": {
        "description": "Orders",
        "metadata": {"team": "blue"},
        "identity_ids": {2, 1},
        "channels": ["b", "a"],
        "filter": {"data.total": {"$gte": 100}},
        "policy": "standard",
        "policy_overrides": {"waits": [1, 2], "total_timeout": 20},
        "rate_limit": {"per_second": 5},
        "debounce": {"quiet_seconds": 5},
        "batch": {"max_events": 10},
        "expires_at": timezone.now() + timedelta(days=3650),
        "retarget_pending": True,
    },
}


@pytest.fixture(autouse=True)
def order_paid(network):
    network(STATIC_HOSTS={"*.customer.com": ["127.0.0.1"], "hooks.slack.com": ["127.0.0.1"]})
    event_type("order.paid", personal=["email"])


def save(**arguments):
    owner = {} if arguments.keys() & {"actor", "partner", "platform"} else {"tenant": "acme"}
    defaults = {"url": URL, "event_types": ["order.paid"], "external_id": "crm", **owner}
    return endpoints.update_or_create(**defaults | arguments)


@pytest.mark.parametrize("url_proof", ["none", "challenge"])
@pytest.mark.parametrize("options", OPTIONS.values(), ids=OPTIONS)
def test_repeat_writes_nothing(network, options, url_proof):
    network(URL_PROOF=url_proof)
    first = save(**options, actor=tenant())
    with CaptureQueriesContext(connection) as queries:
        second = save(**options, actor=tenant())
    assert (first.created, first.secret[:6]) == (True, "whsec_")
    assert (second.endpoint, second.created, second.secret) == (first.endpoint, False, "")
    assert [query for query in queries if query["sql"].startswith(("INSERT", "UPDATE", "DELETE"))] == []
    assert first.secret not in repr(first)


def test_past_events_are_queued_once():
    save(earliest=True)
    save(earliest=True)
    assert Job.objects.count() == 1


def test_given_options_change_and_others_stay():
    first = save(description="Orders", headers={"X-Key": "old"}).endpoint
    second = save(event_types=["order.*"], headers={"X-Key": "new"}, external_id=" crm ").endpoint
    assert (second.pk, second.events, second.description) == (first.pk, ["order.*"], "Orders")
    assert AuditEntry.objects.get(action="webhook.updated").details["fields"] == ["events", "headers"]


def test_new_host_accepts_the_same_secrets_and_needs_a_test(network):
    network(URL_CHANGE="disable")
    options = {"headers": {"X-Key": "hush"}, "enabled": True}
    save(**options)
    for _ in range(2):
        endpoint = save(url="https://new.customer.com/", **options).endpoint
        assert (endpoint.url, endpoint.state.disabled_reason) == ("https://new.customer.com/", "url_changed")
    assert AuditEntry.objects.filter(action="webhook.updated").count() == 1


def test_only_an_explicit_value_enables_an_endpoint():
    save()
    EndpointState.objects.update(enabled=False, disabled_reason="gone", disabled_at=timezone.now())
    assert not save().endpoint.state.enabled
    assert save(enabled=True).endpoint.state.enabled


def test_endpoint_that_stays_gone_is_reported(caplog):
    save()
    EndpointState.objects.update(enabled=False, disabled_reason="gone", disabled_at=timezone.now())
    save(enabled=False)
    assert caplog.messages == []
    save(url=f"{URL}/new")
    assert "stays disabled" in caplog.text


SECRET = "whsec_" + "Ab1" * 14 + "8="
OTHER_SECRET = "whsec_" + "Cd2" * 14 + "8="
KEY_OPTIONS = [
    ({"secret": SECRET}, {"secret": OTHER_SECRET}),
    ({"secret": SECRET}, {"secret": "not a secret"}),
    ({"secret": "t" * 32, "signing": ["sha256"]}, {"secret": "u" * 32}),
    ({"secret": "whsk_" + "Ab1" * 14 + "8="}, {"secret": "whsk_" + "Cd2" * 14 + "8="}),
    ({"existing_secrets": [SECRET, OTHER_SECRET]}, {"existing_secrets": ["whsec_" + "Ef3" * 14 + "8="]}),
    ({"signing": ["v1a", "v1"]}, {"signing": ["v1a"]}),
]


@pytest.mark.parametrize(("options", "changes"), KEY_OPTIONS)
def test_ignored_keys_are_reported_if_they_differ(caplog, options, changes):
    save(**options)
    caplog.clear()
    save(**options)
    save()
    assert caplog.messages == []
    save(**options | changes)
    (message,) = caplog.messages
    assert f"`{next(iter(changes))}` was ignored" in message
    assert AuditEntry.objects.count() == 1


def test_secret_is_reported_after_its_rotation(caplog):
    endpoints.rotate(save(secret=SECRET).endpoint, secret=OTHER_SECRET)
    caplog.clear()
    save(secret=OTHER_SECRET)
    assert caplog.messages == []
    save(secret=SECRET)
    assert "`secret` was ignored" in caplog.text


def test_personal_fields_need_one_call_and_an_opt_in():
    for options in ({}, {"acknowledged_fields": ["order.paid:phone"]}, {"acknowledged_fields": "email"}):
        with pytest.raises(InvalidRequest, match="acknowledged_fields"):
            save(payload_mode="fat", **options)
    with pytest.raises(InvalidRequest, match="fields"):
        save(payload_mode="snapshot", fields="email")
    endpoint = save(payload_mode="fat", **OPT_IN).endpoint
    assert (endpoint.payload_mode, list(endpoint.acknowledged_fields)) == ("fat", ["order.paid:email"])
    assert AuditEntry.objects.get().details["acknowledged_fields"] == ["order.paid:email"]


def test_each_owner_and_environment_has_its_own_ids():
    owners = [
        {"actor": tenant()},
        {"actor": tenant("globex")},
        {"actor": tenant(environment="test")},
        {"actor": partner()},
        {"platform": True},
    ]
    created = [save(**owner) for owner in owners]
    assert all(result.created for result in created)
    assert [save(**owner).endpoint for owner in owners] == [result.endpoint for result in created]
    for actor in (tenant("globex"), partner()):
        for external_id in ("crm", "unknown"):
            with pytest.raises(NotFound, match="no such tenant"):
                save(actor=actor, tenant="acme", external_id=external_id)
    with pytest.raises(InvalidRequest, match="environment"):
        save(actor=tenant(environment="test"), environment="live")
    with pytest.raises(InvalidRequest, match="tenant: is required"):
        save(platform=False)


def test_repeat_needs_the_permissions_of_a_creation():
    event_type("salary.paid", permission="salaries:read")
    save(event_types=["salary.paid"])
    for actor in (tenant(), tenant(permissions={"webhooks:read", "salaries:read"})):
        with pytest.raises(PermissionDenied):
            save(event_types=["salary.paid"], actor=actor)


@pytest.mark.parametrize("external_id", [None, "", " ", "x" * 257, "a\0"])
def test_invalid_external_id(external_id):
    endpoints.create(URL, ["*"], "acme")
    with pytest.raises(InvalidRequest, match="external_id"):
        save(external_id=external_id)


def test_limit_applies_only_to_a_creation(network):
    network(MAX_ENDPOINTS=1)
    first = save().endpoint
    assert not save().created
    with pytest.raises(LimitReached):
        save(external_id="erp")
    endpoints.delete(first)
    assert save().created


@pytest.mark.parametrize("interfere", [partial(endpoints.update, headers={}), endpoints.delete])
def test_change_after_the_lookup_is_noticed(monkeypatch, interfere):
    pending = [save(headers={"X-Key": "hush"}).endpoint]
    update = action.update_endpoint

    def update_late(*arguments, **options):
        if pending:
            interfere(pending.pop())
        return update(*arguments, **options)

    monkeypatch.setattr(action, "update_endpoint", update_late)
    assert [header["name"] for header in save(headers={"X-Key": "hush"}).endpoint.headers] == ["X-Key"]


@pytest.mark.pg
@pytest.mark.django_db(transaction=True)
@pytest.mark.parametrize("wrap", [lambda job: job, transaction.atomic], ids=["alone", "in a transaction"])
def test_concurrent_calls_create_one_endpoint(network, wrap):
    network(MAX_ENDPOINTS=1)
    results = together(*[wrap(lambda: save(headers={"X-Key": "hush"}, payload_mode="fat", **OPT_IN))] * 6)
    assert [result for result in results if isinstance(result, Exception)] == []
    assert {result.endpoint for result in results} == {Endpoint.objects.get()}
    outcomes = sorted((result.created, bool(result.secret)) for result in results)
    assert outcomes == [(False, False)] * 5 + [(True, True)]
    assert AuditEntry.objects.count() == 1


@pytest.mark.pg
@pytest.mark.django_db(transaction=True)
def test_concurrent_calls_do_not_mix_their_values():
    results = together(*[partial(save, url=f"{URL}/{name}", description=name) for name in "abcdef"])
    assert [result for result in results if isinstance(result, Exception)] == []
    endpoint = Endpoint.objects.get()
    assert endpoint.url == f"{URL}/{endpoint.description}"
