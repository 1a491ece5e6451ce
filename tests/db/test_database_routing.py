"""The app's models use WEBHOOKS["DATABASE"] whatever the project's routers return."""

from typing import Any

import pytest
from django.contrib.auth.models import Group
from django.db import router

from webhooks_app.models import Partner, Tenant

pytestmark = pytest.mark.django_db(databases=["default", "second"])


class EmptyReplica:
    def db_for_read(self, model: Any, **hints: Any) -> str:
        return "second"

    def db_for_write(self, model: Any, **hints: Any) -> str:
        return "default"


@pytest.fixture(autouse=True)
def replica(settings: Any) -> None:
    settings.DATABASE_ROUTERS = [EmptyReplica()]


def test_no_kind_of_read_uses_the_replica():
    partner = Partner.objects.create(pk="reseller")
    tenant = Tenant.objects.create(pk="acme", partner=partner)
    tenant.refresh_from_db()
    tenant.full_clean()
    assert Tenant.objects.get().partner == partner
    assert Tenant.objects.only("pk").get().partner_id == partner.pk
    assert list(partner.tenants.all()) == [tenant]
    assert list(Partner.objects.prefetch_related("tenants").get().tenants.all()) == [tenant]


def test_writes_follow_the_setting(settings: Any):
    settings.WEBHOOKS = {**settings.WEBHOOKS, "DATABASE": "second"}
    Partner.objects.create(pk="reseller").tenants.create(pk="acme")
    assert (Tenant.objects.using("default").count(), Tenant.objects.using("second").count()) == (0, 1)


def test_project_models_still_follow_the_project_router():
    Group.objects.create(name="staff")
    assert not Group.objects.exists()


def test_project_object_from_a_replica_can_refer_to_an_app_object():
    group = Group.objects.using("second").create(name="staff")
    assert router.allow_relation(Partner.objects.create(pk="reseller"), group)


@pytest.mark.parametrize(
    ("database", "outboxes", "app_tables", "project_tables"),
    [
        ("second", ["second"], ["second"], ["default"]),
        ("second", ["default", "second"], ["default", "second"], ["default"]),
        ("default", ["default"], ["default"], ["default", "second"]),
    ],
)
def test_dedicated_database_router(
    settings: Any, database: str, outboxes: list[str], app_tables: list[str], project_tables: list[str]
):
    settings.DATABASE_ROUTERS = ["webhooks_app.db.routers.DedicatedDatabaseRouter"]
    settings.WEBHOOKS = {**settings.WEBHOOKS, "DATABASE": database, "OUTBOX_DATABASES": outboxes}
    assert [alias for alias in settings.DATABASES if router.allow_migrate_model(alias, Tenant)] == app_tables
    assert [
        alias for alias in settings.DATABASES if router.allow_migrate_model(alias, Group)
    ] == project_tables
