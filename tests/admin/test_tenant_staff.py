"""A tenant's own staff do not operate the app. `tests/hosts/test_tenants.py` uses the real django-tenants."""

import pytest
from django.contrib import admin
from django.db import connections
from django.test import RequestFactory

from tests.support.pages import rows
from webhooks_app.admin import register

pytestmark = pytest.mark.django_db

PAGES = [
    "/admin/webhooks_app/",
    "/admin/webhooks_app/endpoint/",
    "/admin/webhooks_app/endpoint/customer/?id=acme",
    "/admin/webhooks_app/apikey/add/",
    "/admin/autocomplete/?app_label=webhooks_app&model_name=delivery&field_name=endpoint",
    "/webhooks/v1/webhooks",
    "/webhooks/v1/metrics",
]


class Router:
    """Like django-tenants' router, it says which tables a tenant's schema has."""

    def __init__(self, model_names):
        self.model_names = model_names

    def allow_migrate(self, db, app_label, model_name=None, **hints):
        return model_name in self.model_names


@pytest.fixture
def activate_schema(settings, monkeypatch):
    def activate(schema, *model_names):
        settings.DATABASE_ROUTERS = [Router(model_names), *settings.DATABASE_ROUTERS]
        monkeypatch.setattr(connections["default"], "schema_name", schema, raising=False)

    return activate


@pytest.mark.parametrize("own_model", ["user", "permission"])
def test_superuser_of_a_tenant_reaches_nothing(admin_client, activate_schema, own_model):
    rows.endpoint()
    activate_schema("globex", own_model)
    assert [path for path in PAGES if admin_client.get(path).status_code not in (401, 403, 404)] == []
    assert "webhooks_app" not in admin_client.get("/admin/").text
    assert (
        admin_client.post("/admin/webhooks_app/endpoint/", {"action": "delete_selected"}).status_code == 403
    )


@pytest.mark.parametrize(("schema", "own_model"), [("public", "user"), ("globex", "order")])
def test_shared_staff_are_operators(admin_client, activate_schema, schema, own_model):
    activate_schema(schema, own_model)
    for path in ("/admin/webhooks_app/endpoint/", "/webhooks/v1/webhooks"):
        assert admin_client.get(path).status_code == 200


def test_no_model_can_be_viewed_on_a_custom_site(admin_user, activate_schema):
    site = admin.AdminSite(name="customers")
    register(site)
    request = RequestFactory().get("/")
    request.user = admin_user
    activate_schema("globex", "user")
    assert not any(model_admin.has_view_permission(request) for model_admin in site._registry.values())
