"""Every operation of the REST API and of Python is rejected if its caller has all permissions but its own."""

import inspect
from datetime import timedelta

import pytest
from django.utils import timezone

import webhooks_app
from tests.support.api import rows
from tests.support.api.every import ALL, HOSTS, call_nobody, ids_of
from tests.support.api.fixtures import EVERY_PERMISSION
from webhooks_app import Actor, endpoints, event_type
from webhooks_app.exceptions import PermissionDenied

pytestmark = pytest.mark.django_db

READ = "webhooks:read"
REPLAY = "webhooks:replay"
SECRETS = "webhooks:secrets"
MANAGE = "webhooks:manage"
EMPTY = inspect.Parameter.empty
# No permission of a key allows these.
OPERATOR = "operator"
# The permissions that grant each one.
GRANTED_BY = {READ: {READ, REPLAY, SECRETS, MANAGE}, REPLAY: {REPLAY, MANAGE}, SECRETS: {SECRETS, MANAGE}}
# Every operation with the method GET needs READ too.
REST_OPERATIONS = {
    READ: "matchWebhooks getAwsTrustPolicy",
    REPLAY: """replayWebhook testWebhook backfillWebhook recoverWebhook retryDeliveries resendDelivery
        cancelJob countWebhookBackfill""",
    SECRETS: "expireOldWebhookSecrets rotateWebhookSecret",
    MANAGE: """createWebhook updateOrCreateWebhook updateWebhook deleteWebhook dismissMissedEvents
        previewWebhookFilter resumeWebhook rotatePullToken acknowledgeEvents extendEventDeadlines pullEvents
        reportFailedEvents cancelDelivery createSubscription updateSubscription deleteSubscription
        createPortalLink deletePortalLink pauseWebhook""",
    "events:write": "createEvent createEvents cancelEvent createBroadcast",
    "events:erase": "createErasure",
}
FUNCTIONS = {
    READ: "get list public_keys aws_trust_policy list_outcomes",
    REPLAY: "backfill count_backfill recover replay test",
    SECRETS: "expire_old_secrets rotate",
    MANAGE: """ack create create_endpoint create_pull delete dismiss_missed extend nack pause pin pull resume
        rotate_token update update_or_create pin_subscribers""",
    "events:erase": "erase_events",
    OPERATOR: "recover_all withdraw_events remove_tenant pause_sending resume_sending",
}


@pytest.fixture(autouse=True)
def no_outgoing_requests(monkeypatch, configure):
    call_nobody(monkeypatch)
    configure(STATIC_HOSTS=HOSTS, TOPIC_SOURCES=["redis"], PULL_ENDPOINTS=True)


def invert(table):
    return {name: permission for permission, names in table.items() for name in names.split()}


def list_others(permission):
    return set(EVERY_PERMISSION) - GRANTED_BY.get(permission, {permission})


def test_rest_operations(api):
    needs = {call.operation: READ for call in ALL if call.method == "GET"} | invert(REST_OPERATIONS)
    clients = {name: api("platform", permissions=sorted(list_others(name))) for name in REST_OPERATIONS}
    ids = ids_of(rows.endpoint("a"))
    before = rows.snapshot()
    results = {}
    for call in ALL:
        path = call.path.format(id=ids.get(call.noun, ""))
        response = clients[needs[call.operation]].send(call.method, path, call.body, call.media_type)
        results[call.operation] = response.status_code == 403 and response.json()["details"]["required"]
    assert results == {operation: [permission] for operation, permission in needs.items()}
    assert rows.snapshot() == before


def test_functions(tenants):
    event_type("order.paid")
    since = timezone.now() - timedelta(hours=1)
    event_id = rows.event("a").public_id
    values = {
        "endpoint": rows.endpoint("a"),
        "url": "https://new.hooks.test/",
        "event_types": ["order.paid"],
        "event_type": "order.paid",
        "types": ["order.paid"],
        "version": 1,
        "tenant": "a",
        "ids": ["dlv_1"],
        "lease_ids": ["1"],
        "since": since,
        "event_id": event_id,
    }
    options = {"erase_events": {"tenant": "a"}, "replay": {"since": since}, "update": {"description": "New"}}
    options["update_or_create"] = {"external_id": "hook"}
    functions = {
        name: function
        for module in (webhooks_app, endpoints)
        for name in module.__all__
        if inspect.isfunction(function := getattr(module, name))
        and "actor" in inspect.signature(function).parameters
    }
    needs = invert(FUNCTIONS)
    assert functions.keys() == needs.keys()
    before = rows.snapshot()
    allowed = []
    for name, function in functions.items():
        parameters = inspect.signature(function).parameters
        arguments = {
            key: values[key] for key in values.keys() & parameters if parameters[key].default is EMPTY
        }
        actor = Actor("key", "1", "platform", permissions=list_others(needs[name]))
        try:
            function(**arguments, **options.get(name, {}), actor=actor)
        except PermissionDenied:
            continue
        allowed.append(name)
    assert allowed == []
    assert rows.snapshot() == before
