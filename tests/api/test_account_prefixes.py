"""What a request creates under an account's URL belongs to that account.

The grid sends each POST operation of the OpenAPI document under a prefix, and again under one without
arguments. The stored rows show whom the second request acted for. If that is not the prefix's account, the
first request must be rejected. In every other cell, the two must have the same outcome.
"""

import json
from typing import NamedTuple

import pytest
from django.contrib.auth.models import User
from django.db import connection, transaction
from django.shortcuts import get_object_or_404
from django.test import Client
from django.test.utils import CaptureQueriesContext
from django.urls import include, path

from tests.support.api import rows
from tests.support.api.every import ALL, HOSTS, call_nobody, ids_of
from webhooks_app import Actor
from webhooks_app.actions.access.actor import PERMISSIONS
from webhooks_app.actions.endpoints.roles import get_external_id
from webhooks_app.models import Endpoint, Partner, Tenant

pytestmark = pytest.mark.django_db

POSTS = [call for call in ALL if call.method == "POST"]
WEBHOOK = {"url": "https://x.hooks.test/in", "events": ["*"]}
CALLERS = ["member", "tenant:a", "partner:p", "partner:q", "platform", "staff", "support"]
# The tenants a and b belong to the partner p, and c belongs to q.
OWNERS = [{}, {"tenant_id": "a"}, {"tenant_id": "c"}, {"partner_id": "p"}, {"partner_id": "q"}]
# For each function, the prefixes and the accounts that each of them stands for. None means no account.
PROJECTS = {
    None: {"o/slug-a": None},
    "format_tenant": {"o/slug-a": {"a"}, "v/2": None, "r/slug-p": None},
    "look_up_account": {"o/slug-a": {"a"}, "v/2": None, "r/slug-p": {"p", "a", "b"}},
    "add_edition": {"v/1/o/slug-a": {"a"}, "v/2/o/slug-a": {"a"}, "v/1": None},
    "return_edition": {"v/1": None},
}
# Every caller meets one function, and the two wider scopes meet every function.
CELLS = [
    (function, caller)
    for function in PROJECTS
    for caller in (CALLERS if function == "look_up_account" else ["partner:p", "platform"])
]
# Without a function, a partner must name the owner of these under any prefix that has arguments.
GRANTING_OPERATIONS = {"createWebhook", "updateOrCreateWebhook", "createPortalLink", "getAwsTrustPolicy"}
OWNER_COLUMNS = {
    "endpoint": "COALESCE(tenant_id, partner_id)",
    "job": "COALESCE(tenant_id, partner_id)",
    "auditentry": "COALESCE(tenant_id, partner_id)",
    "outboxentry": "tenant_id",
    "topicsubscription": "tenant_id",
    "apikey": "scope_id",
}

urlpatterns = [
    path("portal/", include("webhooks_app.portal.urls")),
    path("o/<org>/portal/", include("webhooks_app.portal.urls", namespace="account-portal")),
    *(
        path(f"{prefix}/api/", include("webhooks_app.urls", namespace=f"api-{number}"))
        for number, prefix in enumerate(
            [
                "plain",
                "o/<org>",
                "r/<reseller>",
                "v/<int:edition>",
                "v/<int:edition>/o/<org>",
                "n/<version>",
                "n/<api_version>/o/<org>",
            ]
        )
    ),
]


def format_tenant(tenant_id, partner_id):
    return {"org": f"slug-{tenant_id}"} if tenant_id else None


def look_up_account(tenant_id, partner_id):
    if tenant_id:
        return {"org": f"slug-{Tenant.objects.get(pk=tenant_id).pk}"}
    return {"reseller": {"p": "slug-p", "q": "slug-q"}[partner_id]}


def add_edition(tenant_id, partner_id):
    return {**look_up_account(tenant_id, partner_id), "edition": "1"}


def return_edition(tenant_id, partner_id):
    return {"edition": 1}


def share_argument(tenant_id, partner_id):
    return {"org": f"slug-{tenant_id or partner_id}"}


def return_default(tenant_id, partner_id):
    return {"org": {"a": "slug-a"}.get(tenant_id)}


def look_up_or_404(tenant_id, partner_id):
    return {"org": f"slug-{get_object_or_404(Tenant, pk=tenant_id).pk}", "version": 1, "api_version": 1}


def fail(tenant_id, partner_id):
    with connection.cursor() as cursor:
        cursor.execute("SELECT slug FROM missing_table")


def resolve_actor(request):
    scope = {"member": ("tenant", "a"), "support": ("platform", None)}.get(request.headers.get("Role"))
    return scope and Actor("user", "1", *scope, permissions=set(PERMISSIONS))


@pytest.fixture
def configure(settings):
    def configure(function):
        settings.ROOT_URLCONF = __name__
        settings.WEBHOOKS = {
            **settings.WEBHOOKS,
            "URL_ARGUMENTS": function and f"{__name__}.{function}",
            "ACTOR_RESOLVER": f"{__name__}.resolve_actor",
            "STATIC_HOSTS": HOSTS,
            "TOPIC_SOURCES": ["redis"],
            "AWS_PRINCIPAL_ARN": "arn:aws:iam::123456789012:role/sender",
        }

    return configure


@pytest.fixture
def log_in(api):
    def log_in(caller):
        if caller in ("member", "support"):
            return Client(headers={"Role": caller})
        if caller != "staff":
            return Client(**api(caller).headers)
        client = Client()
        client.force_login(User.objects.create_superuser("staff"))
        return client

    return log_in


class Outcome(NamedTuple):
    status: int
    owners: set
    invalid_fields: set


def read_owners():
    query = " UNION ALL ".join(
        f"SELECT '{table}', id, {column} FROM webhooks_app_{table}" for table, column in OWNER_COLUMNS.items()
    )
    with connection.cursor() as cursor:
        cursor.execute(query)
        return set(cursor.fetchall())


def try_request(client, url, body, media_type):
    """Send a request, and undo its changes."""
    with transaction.atomic():
        before = read_owners()
        response = client.post(url, json.dumps(body), media_type)
        created = read_owners() - before
        # An audit entry reveals an operation that writes to none of the other tables.
        owners = {owner for table, _, owner in created if table != "auditentry" or len(created) == 1}
        if url.endswith("aws-trust-policy") and (external_id := response.json().get("external_id")):
            accounts = [(None, None), ("a", None), ("c", None), (None, "p"), (None, "q")]
            owners = {ids[0] or ids[1] for ids in accounts if get_external_id(*ids) == external_id}
        transaction.set_rollback(True)
    fields = {error["path"].rpartition("/")[2] for error in response.json().get("errors", ())}
    return Outcome(response.status_code, owners, fields)


def set_owner(body, owner):
    if isinstance(body, str):  # A backfill's `events` are names.
        return body
    if isinstance(body, list):
        return [set_owner(event, owner) for event in body]
    if list(body) == ["events"]:
        return {"events": set_owner(body["events"], owner)}
    if "specversion" in body:
        return body | {name.replace("tenant_id", "tenantid"): value for name, value in owner.items()}
    return {name: value for name, value in body.items() if name != "tenant_id"} | owner


def must_reject(call, owner, accounts, plain):
    if accounts is None or plain.owners <= accounts or call.operation == "createBroadcast":
        return False
    asks_for_partner = plain.owners == {owner.get("partner_id")} != {None}
    return not (asks_for_partner and accounts == {"a"})


@pytest.mark.slow
@pytest.mark.once
@pytest.mark.parametrize(("function", "caller"), CELLS)
def test_grid(configure, log_in, monkeypatch, function, caller):
    configure(function)
    call_nobody(monkeypatch)
    client = log_in(caller)
    ids = ids_of(rows.endpoint("a"))
    # A key cannot be used at all under a prefix that contradicts its own arguments.
    prefixes = [name for name in PROJECTS[function] if client.get(f"/{name}/api/v1/jobs").status_code == 200]
    assert len(prefixes) >= len(PROJECTS[function]) - (":" in caller)
    faults = []
    succeeded = set()
    calls = [call for call in POSTS if function == "look_up_account" or "{id}" not in call.path]
    for call in calls:
        route = "api/v1" + call.path.format(id=ids.get(call.noun))
        for owner in [{}] if "{id}" in call.path else OWNERS:
            body = set_owner(call.body, owner)
            plain = try_request(client, f"/plain/{route}", body, call.media_type)
            if plain.invalid_fields & owner.keys():
                continue  # The operation has no such field.
            if plain.status < 300:
                succeeded.add(call.operation)
            for prefix in prefixes:
                outcome = try_request(client, f"/{prefix}/{route}", body, call.media_type)
                is_ambiguous = function is None and plain.owners == {"p"} and not owner
                if must_reject(call, owner, PROJECTS[function][prefix], plain) or (
                    is_ambiguous and call.operation in GRANTING_OPERATIONS
                ):
                    fields = ("tenant_id", "tenantid", "partner_id", "webhook_id")
                    expected = [Outcome(400, set(), {field}) for field in fields]
                else:
                    expected = [plain]
                if outcome not in expected:
                    kind = "changed" if expected == [plain] else "not rejected"
                    faults.append(f"{kind}: {call.operation} {owner} under {prefix}: {outcome}")
    assert not faults, "\n".join(faults)
    assert "createWebhook" in succeeded
    if caller == "platform":
        assert succeeded == {call.operation for call in calls}


def post(client, url, body, **headers):
    return client.post(url, body, "application/json", headers=headers)


@pytest.mark.parametrize("function", ["format_tenant", "look_up_account", "return_default", "fail"])
def test_staff_must_name_the_tenant_even_before_any_is_stored(configure, log_in, function):
    configure(function)
    Tenant.objects.all().delete()
    Partner.objects.all().delete()
    staff = log_in("staff")
    [error] = post(staff, "/o/slug-a/api/v1/webhooks", WEBHOOK).json()["errors"]
    assert error["path"] == "tenant_id"
    assert "required" in error["message"]
    assert not Endpoint.objects.exists()
    assert post(staff, "/v/1/api/v1/webhooks", WEBHOOK | {"platform": True}).status_code == 201


@pytest.mark.parametrize("function", [None, "format_tenant"])
@pytest.mark.parametrize("caller", ["staff", "platform", "support", "partner:p"])
def test_omitted_owner_grants_no_other_account(configure, log_in, function, caller):
    configure(function)
    client = log_in(caller)
    for route, body in (("webhooks", WEBHOOK), ("portal-links", {})):
        [error] = post(client, f"/o/slug-a/api/v1/{route}", body).json()["errors"]
        assert error["path"] == "tenant_id"
    wider = {"partner_id": "p"} if caller == "partner:p" else {"platform": True}
    assert post(client, "/o/slug-a/api/v1/webhooks", WEBHOOK | wider).status_code == 201


def test_failing_function_is_not_reported_as_invalid_input(configure, log_in):
    configure("fail")
    client = log_in("platform")
    client.raise_request_exception = False
    body = {**WEBHOOK, "tenant_id": "a"}
    assert post(client, "/v/1/api/v1/webhooks", body).status_code == 201
    assert post(client, "/o/slug-a/api/v1/webhooks", body).status_code >= 500


def test_tenants_and_partners_can_share_an_argument(configure, log_in):
    configure("share_argument")
    partner = log_in("partner:p")
    platform = log_in("platform")
    for client, owner, status in [
        (partner, {}, 201),
        (partner, {"tenant_id": "a"}, 201),
        (platform, {"partner_id": "p"}, 201),
        (platform, {"tenant_id": "a"}, 201),
        (platform, {"tenant_id": "c"}, 400),
        (platform, {}, 400),
    ]:
        assert post(client, "/o/slug-p/api/v1/webhooks", WEBHOOK | owner).status_code == status, owner


@pytest.mark.parametrize("function", ["look_up_account", "look_up_or_404"])
def test_batch_names_each_event_of_another_account(configure, log_in, function):
    configure(function)
    owners = [{"tenant_id": "a"}, {"tenant_id": "b"}, {}, {"tenant_id": "c"}]
    events = [{"type": "order.paid", "data": {}, **owner} for owner in owners]
    response = post(log_in("platform"), "/o/slug-a/api/v1/events/batch", {"events": events})
    paths = [error["path"] for error in response.json()["errors"]]
    assert paths == ["events/1/tenant_id", "events/2/tenant_id", "events/3/tenant_id"]


@pytest.mark.parametrize("function", ["look_up_account", "look_up_or_404"])
def test_tenant_without_a_url_can_be_named(configure, log_in, function):
    configure(function)
    client = log_in("platform")
    url = "/o/slug-closed/api/v1/events"
    event = {"type": "account.closed", "data": {}}
    assert post(client, url, {**event, "tenant_id": "closed"}).status_code == 202
    assert post(client, url, event).status_code == 400


@pytest.mark.parametrize(
    ("scope", "status"), [({"tenant_id": None}, 400), ({"tenant_attribute": "tenantid"}, 201)]
)
def test_subscription_can_ask_for_a_wider_scope(configure, log_in, scope, status):
    configure("format_tenant")
    body = {"url": "rediss://redis.example.com/orders", "from": "earliest", **scope}
    assert post(log_in("platform"), "/o/slug-a/api/v1/subscriptions", body).status_code == status


@pytest.mark.parametrize("caller", ["member", "partner:p", "platform"])
@pytest.mark.slow
def test_header_gives_the_outcome_of_a_url_without_an_account(configure, log_in, caller):
    configure("format_tenant")
    client = log_in(caller)
    client.defaults["HTTP_IGNORE_URL_ACCOUNT"] = "true"
    for call in (call for call in POSTS if "{id}" not in call.path):
        for owner in ({}, {"tenant_id": "c"}):
            body = set_owner(call.body, owner)
            plain = try_request(client, f"/plain/api/v1{call.path}", body, call.media_type)
            assert try_request(client, f"/o/slug-a/api/v1{call.path}", body, call.media_type) == plain


def test_error_names_the_header_which_grants_no_access(configure, log_in):
    configure("format_tenant")
    url = "/o/slug-a/api/v1/webhooks"
    response = post(log_in("staff"), url, WEBHOOK | {"tenant_id": "c"}, ignore_url_account="false")
    assert "Ignore-URL-Account: true" in response.json()["fix"]
    assert post(log_in("tenant:b"), url, WEBHOOK, ignore_url_account="true").status_code == 403


@pytest.mark.parametrize(
    ("prefix", "owner", "lookup_count"),
    [("o/slug-a", {"tenant_id": "a"}, 1), ("n/2/o/slug-a", {"tenant_id": "a"}, 1), ("n/2", {}, 0)],
)
def test_ordinary_event_looks_up_no_other_account(configure, log_in, prefix, owner, lookup_count):
    configure("look_up_or_404")
    Tenant.objects.exclude(pk="a").delete()
    client = log_in("platform")
    event = {"type": "order.paid", "data": {}, **owner}

    def count_queries(prefix):
        with CaptureQueriesContext(connection) as queries:
            assert post(client, f"/{prefix}/api/v1/events", event).status_code == 202
        return sum(query["sql"].startswith("SELECT") for query in queries)

    count_queries("plain")  # The first request fills caches.
    assert count_queries(prefix) == count_queries("plain") + lookup_count


def test_bulk_retry_can_name_an_endpoint(configure, log_in):
    configure("format_tenant")
    body = {"webhook_id": rows.endpoint("a").public_id}
    assert post(log_in("staff"), "/o/slug-a/api/v1/deliveries/bulk-retry", body).status_code == 202


def test_idempotent_retries(configure, log_in):
    """A request that was accepted keeps its response, and a rejected one does not use up its key."""
    client = log_in("platform")
    url = "/o/slug-a/api/v1/webhooks"
    configure(None)
    foreign = {**WEBHOOK, "tenant_id": "c"}
    accepted = post(client, url, foreign, idempotency_key="1")
    configure("format_tenant")
    assert post(client, url, foreign, idempotency_key="1").json()["id"] == accepted.json()["id"]
    assert post(client, url, foreign, idempotency_key="2").status_code == 400
    for _ in range(2):
        assert post(client, url, {**WEBHOOK, "tenant_id": "a"}, idempotency_key="2").status_code == 201
    assert Endpoint.objects.count() == 2
