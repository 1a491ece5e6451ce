"""The examples and the replacements in the changelog's upgrade steps."""

import re
from pkgutil import resolve_name
from types import ModuleType

import pytest
from django.db import connection, transaction

from tests.support.api import rows
from tests.support.connect.fixtures import table_names, tables
from tests.support.connect.model_events import events
from tests.support.connect.models import Gift, Order, RushOrder, Tag
from tests.support.manual import DOCS, find_example
from webhooks_app import Actor, conf, connect_model, endpoints
from webhooks_app.actions.endpoints.lifecycle import delete_endpoint
from webhooks_app.api.routes import ROUTES_BY_NAME
from webhooks_app.models import Endpoint, Partner, Tenant

__all__ = ["table_names", "tables"]

pytestmark = pytest.mark.django_db

URL = "https://hooks.example.com/in"
CHANGELOG = (DOCS.parent / "CHANGELOG.md").read_text("utf-8")


def read_table(heading):
    """Return the names in the first two cells of each row of the table that starts with this heading."""
    table = re.search(rf"(?ms)^\| {heading} \|.*?\n\n", CHANGELOG)[0]
    cells = [line.split("|")[1:3] for line in table.strip().splitlines()[2:]]
    return [[re.findall(r"`([^`]+)`", cell) for cell in row] for row in cells]


def test_policy_keeps_the_format_and_signature(run_example):
    run_example("../CHANGELOG.md", "strict-v1")
    endpoint, secret = endpoints.create(URL, ["*"], tenant="acme", policy="strict-v1")
    assert endpoint.format == "envelope"
    assert secret.startswith("whsec_")
    preset, _ = endpoints.create(f"{URL}/preset", ["*"], tenant="acme", policy="strict")
    assert preset.format != "envelope"


@pytest.mark.django_db(transaction=True)
@pytest.mark.usefixtures("tables")
@pytest.mark.parametrize("is_included", [False, True])
def test_arguments_keep_implicit_model_events_off(run_example, is_included):
    def connect(model, **options):
        kept = {name: value for name, value in options.items() if not name.startswith("include_")}
        connect_model(model, **(kept if is_included else options))

    app = ModuleType("app")
    vars(app).update(connect_model=connect, Order=Order, OrderSerializer=lambda order: {"id": order.pk})
    order = Order.objects.create()
    gift = Gift.objects.create()
    rush_order = RushOrder.objects.create()
    run_example("../CHANGELOG.md", "include_proxies=False", after=app)
    gift.save()
    rush_order.save()
    order.tags.add(Tag.objects.create(name="new"))
    assert len(events()) == (3 if is_included else 0)
    order.save()
    assert len(events()) == (4 if is_included else 1)


def test_snapshot_endpoints_are_unpinned(run_example):
    snapshot, _ = endpoints.create(URL, ["*"], tenant="acme", payload_mode="snapshot", fields=["id"])
    other, _ = endpoints.create(f"{URL}/other", ["*"], tenant="acme", api_version="latest")
    assert snapshot.pinned_versions is not None
    run_example("../CHANGELOG.md", "api_version=None")
    assert endpoints.get(snapshot).pinned_versions is None
    assert endpoints.get(other).pinned_versions is not None


def test_endpoints_without_a_tenant_are_listed(run_example, capsys):
    rows.endpoint("acme", url=URL)
    delete_endpoint(rows.OPERATOR, rows.endpoint(None, url=URL))
    platform = rows.endpoint(None, url=URL)
    partner = rows.endpoint(None, partner_id="p", url=URL)
    run_example("../CHANGELOG.md", "Endpoint.objects.filter(tenant_id=None")
    assert capsys.readouterr().out.splitlines() == [
        f"{platform.public_id} platform {platform.created_at.date()} {URL}",
        f"{partner.public_id} partner {partner.created_at.date()} {URL}",
    ]


def test_endpoints_of_a_former_partner_are_listed(run_example, capsys):
    Tenant.objects.create(pk="stays", partner=Partner.objects.create(pk="p"))
    Tenant.objects.create(pk="left", partner=None)
    rows.endpoint("stays", url=URL)
    left = rows.endpoint("left", url=URL)
    Endpoint.objects.update(chosen_by_partner="p")
    rows.endpoint("left", url=f"{URL}/own")
    run_example("../CHANGELOG.md", "chosen_by_partner")
    assert capsys.readouterr().out.splitlines() == [f"{left.public_id} left {URL}"]


def test_limits_are_lifted(run_example):
    run_example("../CHANGELOG.md", "UNPROVEN_RATE_LIMIT")
    overrides = {"waits": [1], "reply_bytes": 16_384}
    endpoint, _ = endpoints.create(URL, ["*"], tenant="acme", policy_overrides=overrides)
    assert endpoint.policy_overrides == overrides
    assert conf.current().TENANT_RATE_LIMIT is None


def test_url_names_are_replaced():
    for removed, replacements in read_table("Removed name"):
        assert len(removed) == len(replacements)
        assert set(replacements) <= set(ROUTES_BY_NAME)
        assert set(removed).isdisjoint(ROUTES_BY_NAME)


def test_replacements_of_import_paths_exist():
    for _, replacements in read_table("Removed path"):
        assert resolve_name(replacements[0])


def test_removed_keys_are_not_settings():
    keys = [key for removed, _ in read_table("Removed key") for key in removed]
    assert keys
    assert not [key for key in keys if hasattr(conf.current(), key)]


@pytest.mark.pg
@pytest.mark.django_db(transaction=True)
def test_sample_values_are_listed_and_removed():
    listing = find_example("howto/recover.md", "pg_stats").source
    removal = find_example("howto/recover.md", "ALTER TABLE").source
    set_target = "ALTER TABLE webhooks_app_event ALTER COLUMN body SET STATISTICS "
    rows.event("acme")
    with transaction.atomic(), connection.cursor() as cursor:
        for statement in (f"{set_target} 10", "ANALYZE webhooks_app_event", f"{set_target} 0", listing):
            cursor.execute(statement)
        assert cursor.fetchall() == [("webhooks_app_event", "body")]
        cursor.execute(removal)
        cursor.execute(listing)
        assert cursor.fetchall() == []
        transaction.set_rollback(True)


def test_endpoints_without_an_owner_are_listed(run_example, capsys):
    endpoints.create(f"{URL}/acme", ["*"], tenant="acme")
    platform, _ = endpoints.create(URL, ["*"], platform=True, description="Warehouse")
    run_example("../CHANGELOG.md", "tenant_id=None, partner_id=None")
    assert capsys.readouterr().out == f"{platform.public_id} {URL} Warehouse\n"


def test_actions_of_staff_are_listed(run_example, capsys):
    endpoint, _ = endpoints.create(URL, ["*"], tenant="acme")
    endpoints.pause(endpoint, actor=Actor("staff", "7", "platform", permissions={"webhooks:manage"}))
    run_example("../CHANGELOG.md", 'actor_kind="staff"')
    (line,) = capsys.readouterr().out.splitlines()
    assert " 7 webhook.paused " in line
