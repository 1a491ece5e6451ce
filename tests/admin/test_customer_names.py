"""Staff see and find customers by name, also with a TENANCY class that does nothing else."""

from types import SimpleNamespace
from uuid import UUID, uuid4

import pytest
from django.contrib.auth import get_user_model
from django.contrib.auth.models import Group
from django.db import models, transaction
from django.urls import reverse
from django.utils.translation import gettext_lazy

from tests.support.manual import find_example
from tests.support.pages import rows
from tests.support.pages.admin import (
    fields_of,
    list_url,
    listed,
    missed_url,
    page_url,
    settings_url,
    verb_url,
)
from tests.support.pages.portal import text_of
from webhooks_app import conf, emit
from webhooks_app.actions.access.api_keys import create_api_key
from webhooks_app.actions.deliveries import search
from webhooks_app.admin import audit
from webhooks_app.checks.integrations import check_tenancy
from webhooks_app.db import tenancy
from webhooks_app.db.tenancy import load_retention, load_retention_days
from webhooks_app.models import ApiKey, AuditEntry, Delivery, Event, Partner, Tenant
from webhooks_app.worker import inline

NAMES = {2: gettext_lazy("Birch Ltd"), 3: "Cedar"}


class Names:
    lookups = 0

    def names_of(self, tenant_ids):
        Names.lookups += 1
        return {pk: name for pk, name in NAMES.items() if str(pk) in tenant_ids}

    def find_tenants(self, text):
        return [pk for pk, name in NAMES.items() if text.lower() in name.lower()]


class BrokenNames(Names):
    def __init__(self):
        raise RuntimeError("The directory is down.")


class StrictNames:
    """Like a query on a primary key, this rejects all IDs if one of them is not in `known`."""

    known = {}
    lookups = 0

    def names_of(self, tenant_ids):
        StrictNames.lookups += 1
        return {tenant_id: self.known[tenant_id] for tenant_id in tenant_ids}


class NamesAndPartners(Names):
    def partner_of(self, tenant_id):
        return None


class Nothing:
    pass


@pytest.fixture(autouse=True)
def names(settings, network):
    settings.WEBHOOKS = {**settings.WEBHOOKS, "TENANCY": f"{__name__}.Names"}


@pytest.fixture
def delivery(db):
    """Create each kind of row for both customers. Return Birch's failed delivery."""
    for tenant_id in ("3", "2"):
        Tenant.objects.create(id=tenant_id)
        create_api_key(
            rows.OPERATOR, name="Sync", scope="tenant", scope_id=tenant_id, permissions=["webhooks:read"]
        )
        rows.inbound(tenant_id=tenant_id)
        endpoint = rows.endpoint(tenant_id=tenant_id)
        event = rows.event(tenant_id=tenant_id, occurred_at=endpoint.created_at)
        delivery = rows.delivery(endpoint, event, state="exhausted", attempts=1, last_error="status_5xx")
        rows.attempt(delivery)
    return delivery


@pytest.mark.parametrize(
    "model", ["endpoint", "delivery", "event", "auditentry", "apikey", "inboundevent", "tenant"]
)
def test_list_shows_and_finds_the_name(boss, delivery, model):
    Names.lookups = 0
    text = text_of(boss.get(list_url(model)))
    assert "Birch Ltd" in text
    assert "Cedar" in text
    assert Names.lookups == 1
    text = text_of(boss.get(list_url(model), {"q": "birch"}))
    assert "Birch Ltd" in text
    assert "Cedar" not in text


@pytest.mark.parametrize("model", ["event", "auditentry", "inboundevent"])
def test_tenant_prefix_selects_exactly_that_id(boss, delivery, model):
    rows.endpoint(tenant_id="acme")
    rows.event(tenant_id="acme")
    rows.inbound(tenant_id="acme")
    assert listed(boss, model, q="tenant:2") == listed(boss, model, q="birch") != []
    assert len(listed(boss, model, q="Tenant: acme")) == 1
    for term in ("tenant:birch", "tenant:ACME", "tenant:acm", "tenant:"):
        assert listed(boss, model, q=term) == []


def test_tenant_id_is_not_part_of_another_tenants_name(boss, monkeypatch):
    monkeypatch.setitem(NAMES, 12, "Studio 71")
    rows.inbound(tenant_id="12")
    own = rows.inbound(tenant_id="7")
    assert listed(boss, "inboundevent", q="tenant:7") == [own.pk]


@pytest.fixture
def strict_names(db, settings, monkeypatch):
    settings.WEBHOOKS = {**settings.WEBHOOKS, "TENANCY": f"{__name__}.StrictNames"}
    monkeypatch.setattr(StrictNames, "known", {})
    monkeypatch.setattr(StrictNames, "lookups", 0)
    return StrictNames.known


@pytest.mark.parametrize("model", ["endpoint", "delivery", "event", "tenant"])
def test_list_with_a_foreign_id_shows_the_other_names(boss, delivery, strict_names, model):
    strict_names["2"] = "Birch Ltd"
    assert "Birch Ltd" in text_of(boss.get(list_url(model)))


@pytest.mark.parametrize("count", [1, 2, 100])
@pytest.mark.parametrize(
    "foreign_ids", [["system"], ["42", "system"], ["42", "system", "x" * 40], [str(UUID(int=101))]]
)
def test_foreign_id_loses_only_its_own_name(strict_names, count, foreign_ids):
    strict_names.update({str(UUID(int=2 * number)): f"Shop {number}" for number in range(count)})
    assert tenancy.load_tenant_names({*strict_names, *foreign_ids}) == strict_names
    assert StrictNames.lookups < 35


@pytest.mark.parametrize(("known_count", "max_lookups"), [(0, 4), (500, 36)])
def test_failing_names_cause_few_lookups_and_one_log_entry(strict_names, caplog, known_count, max_lookups):
    strict_names.update({str(2 * number): "Shop" for number in range(known_count)})
    tenancy.load_tenant_names([str(number) for number in range(1_000)])
    assert StrictNames.lookups <= max_lookups
    assert len(caplog.records) == 1


def test_example_of_the_guide_skips_a_foreign_id(db):
    source = find_example("howto/integrate.md", "class AccountNames").source
    namespace = {"Account": Group}
    exec(source.replace("from .models import", "#"), namespace)
    account = Group.objects.create(name="Acme")
    tenant_ids = {str(account.pk), "system", str(uuid4())}
    assert namespace["AccountNames"]().names_of(tenant_ids) == {account.pk: "Acme"}


def list_warnings(response):
    return [str(message) for message in response.context["messages"] if message.level_tag == "warning"]


UNKNOWN = 'The tenant ID "{}" matches no known tenant or event. IDs are case-sensitive.'
BIRCH = UNKNOWN.format("Birch") + ' The ID of Birch Ltd is "2".'


@pytest.mark.parametrize(
    ("tenant_id", "warnings"),
    [
        ("Birch", [BIRCH]),
        ("ACME", ['Other endpoints belong to "acme". Tenant IDs are case-sensitive.']),
        ("acne", [UNKNOWN.format("acne")]),
        ("acme", []),
        ("only-events", []),
        ("3", []),
    ],
)
def test_adding_a_tenant_warns_about_an_unknown_id(boss, tenant_id, warnings):
    rows.endpoint(tenant_id="acme")
    rows.event(tenant_id="only-events")
    response = boss.post(list_url("tenant") + "add/", {"id": tenant_id}, follow=True)
    assert Tenant.objects.get().pk == tenant_id
    assert list_warnings(response) == warnings


@pytest.mark.parametrize(("tenant_id", "warnings"), [("Birch", [BIRCH]), ("2", []), ("new", [])])
def test_key_and_link_warn_only_about_a_name_in_place_of_an_id(boss, tenant_id, warnings):
    key = {"name": "Sync", "scope": "tenant", "scope_id": tenant_id, "permissions": ["webhooks:read"]}
    for url, values in (
        (list_url("apikey") + "add/", key),
        (reverse("admin:webhooks_app_endpoint_portal_link"), {"tenant_id": tenant_id}),
    ):
        response = boss.post(url, fields_of(boss.get(url).text, **values))
        assert list_warnings(response) == warnings
    assert ApiKey.objects.filter(scope_id=tenant_id).count() == 2


@pytest.mark.parametrize(
    ("text", "advice"),
    [
        ("birch 1001", "birch *1001*"),
        ("1001 birch", "*1001* birch"),
        ("1001 2", "*1001* 2"),
        ("birch 1001 order.*", "birch *1001* order.*"),
    ],
)
def test_advised_search_keeps_the_customer(boss, monkeypatch, text, advice):
    monkeypatch.setattr(search, "RECENT_EVENTS", 1)
    own = [rows.event(tenant_id="2", subject=subject).pk for subject in ("part 1001 of 7", "order 1001")]
    for _ in range(2):
        rows.event(tenant_id="3", subject="order 1001")
    assert f"enter {advice}" in text_of(boss.get(list_url("event"), {"q": text}))
    assert sorted(listed(boss, "event", q=advice)) == own


def test_pages_show_the_name(boss, delivery):
    for url in (
        "/admin/webhooks_app/endpoint/customer/?tenant=2",
        f"{list_url('delivery')}?tenant=2&q=nothing",
        page_url("delivery", delivery.pk),
        page_url("event", delivery.event_id),
        page_url("endpoint", delivery.endpoint_id),
        list_url("attempt"),
        missed_url(delivery.endpoint_id),
        settings_url(delivery.endpoint_id),
        verb_url(delivery.endpoint_id, "recover"),
    ):
        text = text_of(boss.get(url))
        assert "Birch Ltd" in text, url
        assert " 2 · " not in text, url


@pytest.mark.parametrize("tenant_id", ["7", "0b0e6d1c-9a3f-4c56-8f0a-1d2e3f4a5b6c"])
def test_id_without_a_name_is_not_used_as_a_name(boss, tenant_id):
    endpoint = rows.endpoint(tenant_id=tenant_id)
    delivery = rows.delivery(endpoint, state="exhausted", attempts=1, last_error="status_5xx")
    rows.attempt(delivery)
    assert "Their server returned 500" in text_of(boss.get(page_url("delivery", delivery.pk)))


@pytest.mark.parametrize("class_name", ["Names", "BrokenNames"])
def test_tenant_table_still_applies(db, settings, class_name):
    settings.WEBHOOKS = {**settings.WEBHOOKS, "TENANCY": f"{__name__}.{class_name}"}
    Tenant.objects.create(id="2", partner=Partner.objects.create(id="umbrella"), retention_days=7)
    partner_endpoint = rows.endpoint(tenant_id=None, partner_id="umbrella")
    with transaction.atomic():
        emit("order.paid", {}, tenant=2)
    inline.fan_out()
    assert Event.objects.get().partner_id == "umbrella"
    assert Delivery.objects.get().endpoint == partner_endpoint
    assert load_retention().days("2") == load_retention_days("2") == 7


@pytest.mark.parametrize(
    ("class_name", "errors"), [("Names", []), ("NamesAndPartners", ["E012"]), ("Nothing", ["E012"])]
)
def test_class_needs_all_other_methods_or_none(settings, class_name, errors):
    settings.WEBHOOKS = {**settings.WEBHOOKS, "TENANCY": f"{__name__}.{class_name}"}
    assert [message.id[-4:] for message in check_tenancy(conf.current())] == errors


def test_audit_log_names_staff_whose_primary_key_is_a_uuid(monkeypatch):
    user_id = uuid4()
    user_model = SimpleNamespace(
        _meta=SimpleNamespace(pk=models.UUIDField()),
        _default_manager=SimpleNamespace(in_bulk=lambda ids: {pk: "dana" for pk in ids if pk == user_id}),
    )
    monkeypatch.setattr(audit, "get_user_model", lambda: user_model)
    entries = [AuditEntry(actor_kind="staff", actor_id=text) for text in (str(user_id), user_id.hex, "sso-7")]
    audit.attach_staff_names(entries)
    assert [audit.describe_actor(entry) for entry in entries] == ["dana", "dana", "staff sso-7"]


def test_audit_log_shows_the_id_of_staff_without_a_row(boss):
    user = get_user_model().objects.get()
    for actor_id in (str(user.pk), "sso-7", "9" * 30):
        rows.endpoint()
        AuditEntry.objects.filter(actor_kind="command").update(actor_kind="staff", actor_id=actor_id)
    entries = boss.get(list_url("auditentry")).context["cl"].result_list
    assert [audit.describe_actor(entry) for entry in entries] == [
        f"staff {'9' * 30}",
        "staff sso-7",
        str(user),
    ]
