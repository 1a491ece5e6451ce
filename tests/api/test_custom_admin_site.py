"""The API accepts a staff session only if the project's own admin site accepts it."""

from typing import Any

import pytest
from django.contrib import admin
from django.contrib.auth.models import User
from django.http import HttpRequest
from django.test import Client
from django.urls import include, path

from tests.support.api.client import Api
from webhooks_app.models import Endpoint

WEBHOOK = {"url": "https://x.hooks.test/in", "events": ["*"], "tenant_id": "a"}


class TwoFactorSite(admin.AdminSite):
    def has_permission(self, request: HttpRequest) -> bool:
        return super().has_permission(request) and request.session.get("verified", False)


class CustomerSite(admin.AdminSite):
    def has_permission(self, request: HttpRequest) -> bool:
        return request.user.is_active


def mount(settings: Any, *patterns: Any) -> None:
    settings.ROOT_URLCONF = (*patterns, path("webhooks/", include("webhooks_app.urls")))


@pytest.mark.parametrize("setup", ["without models", "with models", "namespaced", "next to the default site"])
def test_second_factor_protects_the_api(settings: Any, admin_client: Client, setup: str) -> None:
    site = TwoFactorSite(name="admin" if setup == "with models" else "staff")
    if setup != "without models":
        site.register(Endpoint)
    patterns = [path("staff/", site.urls)]
    if setup == "namespaced":
        patterns = [path("internal/", include((patterns, "internal")))]
    if setup == "next to the default site":
        patterns.append(path("admin/", admin.site.urls))
    mount(settings, *patterns)
    api = Api(client=admin_client)
    assert api.post("/webhooks", WEBHOOK).status_code == 401
    assert api.get("/metrics").status_code == 401

    session = admin_client.session
    session["verified"] = True
    session.save()
    assert api.post("/webhooks", WEBHOOK).status_code == 201


def test_site_for_other_models_does_not_block_staff(settings: Any, admin_client: Client) -> None:
    mount(settings, path("admin/", admin.site.urls), path("payroll/", TwoFactorSite(name="payroll").urls))
    assert Api(client=admin_client).get("/webhooks").status_code == 200


def test_site_that_admits_customers_does_not_open_the_api(settings: Any, admin_client: Client) -> None:
    site = CustomerSite(name="customers")
    site.register(Endpoint)
    mount(settings, path("customers/", site.urls))
    User.objects.update(is_staff=False)
    assert Api(client=admin_client).get("/webhooks").status_code == 401
