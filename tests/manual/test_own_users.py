"""The examples on a project's own users and tenants."""

import sys
from types import SimpleNamespace
from typing import Any

import pytest
from django.contrib.auth.models import Group, User
from django.test import Client

from tests.support.api import rows
from tests.support.api.client import Api
from tests.support.api.fixtures import api, known_hosts, tenants
from webhooks_app import endpoints
from webhooks_app.core.retries.rate import Rate
from webhooks_app.db import tenancy
from webhooks_app.db.tenancy import load_partner_id, resolve_retention_days
from webhooks_app.destinations.policy import get_endpoint_policy
from webhooks_app.exceptions import InvalidRequest
from webhooks_app.models import AuditEntry, Tenant

__all__ = ["api", "known_hosts", "tenants"]

pytestmark = pytest.mark.django_db

COMPANIES = {
    "1": SimpleNamespace(reseller_id="big", is_blocked=False, days=7, is_large=True),
    "2": SimpleNamespace(reseller_id=None, is_blocked=True, days=None, is_large=False),
    "3": SimpleNamespace(reseller_id="blocked", is_blocked=False, days=None, is_large=False),
}
RESELLERS = {"big": SimpleNamespace(is_blocked=False), "blocked": SimpleNamespace(is_blocked=True)}
BODY = {"url": "https://x.hooks.test/", "events": ["order.*"]}


@pytest.fixture
def host(run_example: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    companies = SimpleNamespace(find_company=COMPANIES.get, find_reseller=RESELLERS.get)
    monkeypatch.setitem(sys.modules, "shop.companies", companies)
    module = run_example("howto/own-users.md", "def resolve_actor")
    run_example("howto/own-users.md", "class Tenancy", after=module)
    run_example("howto/own-users.md", "ACTOR_RESOLVER")
    run_example("howto/own-users.md", "TENANCY")


def member(*groups: str) -> Client:
    user = User.objects.create_user(f"user{User.objects.count()}")
    user.groups.set([Group.objects.get_or_create(name=name)[0] for name in groups])
    client = Client(raise_request_exception=False)
    client.force_login(user)
    return client


def test_members_read_and_admins_manage_their_company(host: None) -> None:
    admin, reader, other = member("company:1", "admins"), member("company:1"), member("company:4")
    response = Api(client=admin).post("/webhooks", BODY)
    assert (response.status_code, response.json()["tenant_id"]) == (201, "1")
    entry = AuditEntry.objects.get(action="webhook.registered")
    assert (entry.actor_kind, entry.actor_id) == ("user", str(admin.session["_auth_user_id"]))
    assert [each["id"] for each in Api(client=reader).get("/webhooks").json()["data"]] == [
        response.json()["id"]
    ]
    assert Api(client=reader).post("/webhooks", BODY).status_code == 403
    assert Api(client=other).get(f"/webhooks/{response.json()['id']}").status_code == 404


def test_user_without_exactly_one_company_is_rejected(host: None) -> None:
    for client in (Client(), member(), member("company:1", "company:2")):
        assert Api(client=client).get("/webhooks").status_code == 401


def test_api_keys_and_staff_sessions_still_work(host: None, api: Any, admin_client: Client) -> None:
    key = api("tenant:9")
    key.client = member("company:1")
    rows.endpoint("1")
    assert key.get("/webhooks").json()["data"] == []
    assert len(Api(client=admin_client).get("/webhooks").json()["data"]) == 1


def test_tenancy_lookups(host: None) -> None:
    assert [load_partner_id(each) for each in ("1", "2", "nobody")] == ["big", None, None]
    assert [
        resolve_retention_days("1"),
        resolve_retention_days("2"),
        resolve_retention_days("nobody"),
        resolve_retention_days(None),
    ] == [7, 30, 30, 30]
    requested = [("1", None), ("2", None), ("3", None), (None, "big"), (None, "blocked"), (None, None)]
    assert [tenancy.is_suspended(*each) for each in requested] == [False, True, True, False, True, False]
    assert tenancy.is_suspended("nobody", None) is False
    assert [tenancy.resolve_tenant_rate(each) for each in ("1", "2", "nobody")] == [
        Rate(300, 1500),
        None,
        None,
    ]


def test_tenant_gets_its_own_rate(run_example: Any) -> None:
    run_example("howto/own-users.md", "update_or_create")
    tenant = Tenant.objects.get(pk="acme")
    tenant.full_clean()
    assert (tenant.rate_per_second, tenant.rate_burst) == (300, 1500)


def test_tenant_gets_its_own_retry_schedule(run_example: Any) -> None:
    own = rows.endpoint("acme")
    other = rows.endpoint("globex")
    endpoints.update(own, policy_overrides={"total_timeout": 20})
    with pytest.raises(InvalidRequest, match=r"691200 seconds \(see max_window in POLICY_BOUNDS\)"):
        run_example("howto/own-users.md", "policy_overrides")
    run_example("howto/own-users.md", "POLICY_BOUNDS")
    run_example("howto/own-users.md", "policy_overrides")
    policy = get_endpoint_policy(endpoints.get(own))
    assert 13 * 86_400 < sum(policy.waits) < policy.auto_disable.span
    assert policy.total_timeout == 20
    assert endpoints.get(other).policy_overrides == {}
