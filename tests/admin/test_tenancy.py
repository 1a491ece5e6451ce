"""Managing tenants and partners in the delivery database."""

from collections.abc import Collection, Iterator
from typing import Any

import pytest
from django.test import Client
from django.utils import timezone

from tests.support.pages import rows
from tests.support.pages.admin import fields_of, list_url, listed, page_url
from webhooks_app.actions.access.actor import PERMISSIONS, Actor, operator
from webhooks_app.actions.access.api_keys import create_api_key, revoke_api_key
from webhooks_app.actions.endpoints.lifecycle import delete_endpoint
from webhooks_app.actions.endpoints.register import register_endpoint
from webhooks_app.models import AuditEntry, EndpointState, Partner, Tenant

ADD_TENANT = "/admin/webhooks_app/tenant/add/"
ADD_PARTNER = "/admin/webhooks_app/partner/add/"


def edit_tenant(client: Client, changes: dict[str, str], **options: Any) -> Any:
    url = page_url("tenant", "acme")
    return client.post(url, fields_of(client.get(url).text, **changes), **options)


@pytest.mark.django_db
def test_add_and_change(boss: Client) -> None:
    assert boss.post(ADD_PARTNER, {"id": "umbrella"}).status_code == 302
    sent = {"id": "acme", "partner": "umbrella", "retention_days": "7"}
    assert boss.post(ADD_TENANT, sent).status_code == 302
    sent = {"id": "other", "partner": "", "retention_days": "9"}
    assert edit_tenant(boss, sent).status_code == 302
    [row] = Tenant.objects.all()
    assert (row.id, row.partner_id, row.retention_days) == ("acme", None, 9)


@pytest.mark.django_db
@pytest.mark.parametrize(
    ("rate", "burst", "stored"),
    [
        ("500", "2000", (500, 2000)),
        (" 0.5 ", "", (0.5, None)),
        ("", "", (None, None)),
        *((rate, "", (7, None)) for rate in ("0", "-1", "nan", "inf", "100001", "5/s")),
        ("5", "0", (7, None)),
        ("", "10", (7, None)),
    ],
)
def test_only_a_valid_rate_is_saved(boss: Client, rate: str, burst: str, stored: tuple) -> None:
    Tenant.objects.create(id="acme", rate_per_second=7)
    response = edit_tenant(boss, {"rate_per_second": rate, "rate_burst": burst})
    assert response.status_code == (200 if stored == (7, None) else 302)
    assert Tenant.objects.values_list("rate_per_second", "rate_burst").get() == stored


@pytest.mark.django_db
def test_duplicate_id_and_unknown_partner_are_rejected(boss: Client) -> None:
    Tenant.objects.create(id="acme", retention_days=7)
    for sent in ({"id": "acme"}, {"id": "new", "partner": "nobody"}):
        response = boss.post(ADD_TENANT, sent)
        assert response.status_code == 200
        assert response.context["adminform"].form.errors
    assert Tenant.objects.get().retention_days == 7


@pytest.mark.django_db
def test_assigning_a_partner_requires_event_permission(staff: Any) -> None:
    """A partner's API keys and endpoints can read its tenants' events."""
    Partner.objects.create(id="umbrella")
    Tenant.objects.create(id="acme")
    staff_client = staff("change_tenant", "add_tenant")
    sent = {"partner": "umbrella", "retention_days": "7"}
    assert edit_tenant(staff_client, sent).status_code == 302
    assert staff_client.post(ADD_TENANT, {"id": "new", **sent}).status_code == 302
    assert set(Tenant.objects.values_list("partner_id", "retention_days")) == {(None, 7)}


@pytest.mark.django_db
def test_changes_are_audited(boss: Client) -> None:
    boss.post(ADD_PARTNER, {"id": "umbrella"})
    boss.post(ADD_TENANT, {"id": "acme", "partner": "umbrella", "retention_days": "7"})
    edit_tenant(boss, {"partner": "", "retention_days": "1"})
    boss.post("/admin/webhooks_app/tenant/acme/delete/", {"post": "yes"})
    entries = AuditEntry.objects.order_by("id").values_list("action", "target_type", "target_id", "details")
    no_rate = {"rate_per_second": None, "rate_burst": None}
    last = {"partner_id": None, "retention_days": 1, "suspended_at": None, "removed_at": None, **no_rate}
    assert list(entries) == [
        ("partner.added", "partner", "umbrella", {"suspended_at": None}),
        ("tenant.added", "tenant", "acme", {**last, "partner_id": "umbrella", "retention_days": 7}),
        ("tenant.changed", "tenant", "acme", last),
        ("tenant.deleted", "tenant", "acme", last),
    ]


DELETE = {"action": "delete_selected", "_selected_action": "acme", "post": "yes"}


@pytest.mark.django_db
@pytest.mark.parametrize("sent", [{"partner": "other"}, {"partner": ""}], ids=["another", "none"])
def test_changing_partner_disables_the_former_partners_endpoints(boss: Client, sent: Any) -> None:
    for name in ("umbrella", "other"):
        Partner.objects.create(id=name)
    Tenant.objects.create(id="acme", partner_id="umbrella")
    key = Actor("key", "key_1", "partner", "umbrella", permissions=set(PERMISSIONS))
    theirs = [
        register_endpoint(
            key, {"tenant_id": "acme", "url": f"https://{name}.customer.com/", "events": ["*"]}
        ).endpoint
        for name in "ab"
    ]
    own = rows.endpoint()
    edit_tenant(boss, {"partner": "umbrella", "retention_days": "7"})
    assert EndpointState.objects.filter(enabled=True).count() == 3
    [message] = [
        str(each)
        for each in edit_tenant(boss, sent, follow=True).context["messages"]
        if "former partner" in str(each)
    ]
    assert ": 2." in message
    disabled = EndpointState.objects.filter(enabled=False, disabled_reason="partner_changed")
    assert set(disabled.values_list("pk", flat=True)) == {each.pk for each in theirs}
    assert EndpointState.objects.get(pk=own.pk).enabled
    [entry, _] = AuditEntry.objects.filter(action="webhook.disabled")
    assert (entry.actor_kind, entry.details) == ("staff", {"reason": "partner_changed"})


@pytest.mark.django_db
@pytest.mark.parametrize("url", ["/admin/webhooks_app/tenant/acme/delete/", list_url("tenant")])
def test_owner_with_keys_or_endpoints_cannot_be_deleted(staff: Any, url: str) -> None:
    """Deleting it would release suspended deliveries and leave its keys active."""
    Tenant.objects.create(id="acme", suspended_at=timezone.now())
    endpoint = rows.endpoint(tenant_id="acme")
    key = create_api_key(operator("command", "c"), scope="tenant", scope_id="acme").api_key
    staff_client = staff("delete_tenant", "view_tenant")
    page = staff_client.post(url, DELETE).content.decode()
    assert key.public_id in page
    assert endpoint.public_id in page
    assert Tenant.objects.exists()
    revoke_api_key(operator("command", "c"), key.public_id)
    delete_endpoint(operator("command", "c"), endpoint)
    staff_client.post(url, DELETE)
    assert not Tenant.objects.exists()


@pytest.mark.django_db
def test_protected_partner_lists_only_its_first_tenants(staff: Any) -> None:
    partner = Partner.objects.create(id="umbrella")
    Tenant.objects.bulk_create(Tenant(id=f"t{n:03}", partner=partner) for n in range(200))
    staff_client, url = (
        staff("delete_partner", "view_partner"),
        "/admin/webhooks_app/partner/umbrella/delete/",
    )
    assert staff_client.get(url).content.decode().count("t1") < 50
    assert "t000" in staff_client.post(url, {"post": "yes"}).content.decode()
    assert Partner.objects.exists()


@pytest.mark.django_db(databases=["default", "second"])
def test_separate_delivery_database(boss: Client, settings: Any) -> None:
    settings.WEBHOOKS = {**settings.WEBHOOKS, "DATABASE": "second"}
    Partner.objects.using("second").create(id="umbrella")
    Tenant.objects.using("second").create(id="acme")
    assert boss.post(ADD_TENANT, {"id": "birch", "partner": "umbrella"}).status_code == 302
    assert boss.post(ADD_TENANT, {"id": "acme"}).status_code == 200
    assert Tenant.objects.using("second").get(id="birch").partner_id == "umbrella"
    assert not Tenant.objects.using("default").exists()
    assert listed(boss, "tenant") == ["birch", "acme"]
    assert listed(boss, "tenant", q="umbrella") == ["birch"]


class Named:
    """A tenancy class that provides tenant names."""

    def partner_of(self, tenant_id: str) -> None:
        """No tenant has a partner."""

    def is_suspended(self, tenant_id: str | None, partner_id: str | None) -> bool:
        """No tenant is suspended."""
        return False

    def retention_days(self, tenant_id: str) -> None:
        """All tenants use the default retention period."""

    def names_of(self, tenant_ids: Collection[str]) -> dict[str, str]:
        """Return the names of known tenants."""
        return {
            key: name for key, name in {"t-1": "Acme Trading", "t-2": "Birch"}.items() if key in tenant_ids
        }

    def find_tenants(self, text: str) -> Iterator[str]:
        """Return the IDs of tenants whose name contains the text."""
        return (key for key, name in self.names_of(["t-1", "t-2"]).items() if text.lower() in name.lower())


@pytest.mark.django_db
def test_tenant_names_are_shown_and_searchable(boss: Client, settings: Any) -> None:
    settings.WEBHOOKS = {**settings.WEBHOOKS, "TENANCY": "tests.admin.test_tenancy.Named"}
    mine = rows.endpoint(tenant_id="t-1", description="Orders")
    other = rows.endpoint(tenant_id="t-9", description="Orders")
    listing = boss.get(list_url("endpoint")).content.decode()
    assert "Acme Trading · Orders" in listing
    assert "t-9 · Orders" in listing
    assert listed(boss, "endpoint", q="acme") == [mine.pk]
    assert listed(boss, "endpoint", q="t-9") == [other.pk]
    EndpointState.objects.update(consecutive_failures=2, last_error="dns")
    assert "Acme Trading · Orders" in boss.get("/admin/webhooks_app/").content.decode()
    form = boss.get("/admin/webhooks_app/endpoint/add/").content.decode()
    assert '<option value="t-2">Birch</option>' in form


@pytest.mark.django_db
def test_tenant_id_suggestions_require_view_permission(boss: Client, staff: Any) -> None:
    Tenant.objects.create(id="acme")
    add = "/admin/webhooks_app/endpoint/add/"
    assert '<option value="acme">' in boss.get(add).content.decode()
    assert "acme" not in staff("add_endpoint", "view_event").get(add).content.decode()
