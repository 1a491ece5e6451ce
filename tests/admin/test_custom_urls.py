"""Links stay within the admin site or portal instance that served the page."""

import re
from collections.abc import Callable
from html import unescape
from typing import Any

import pytest
from django.contrib import admin
from django.test import Client
from django.urls import include, path
from django.utils import timezone

from tests.support.api.rows import job, subscription
from tests.support.pages import rows
from tests.support.pages.portal_fixtures import visitor
from webhooks_app import admin as webhooks_admin
from webhooks_app.models import Endpoint, Partner, Tenant
from webhooks_app.ops.alerts.channels import admin_url

from .overview import lose, state

__all__ = ["visitor"]

pytestmark = pytest.mark.django_db


class ReplicaRouter:
    """Sends reads to an alias that the tests may not query."""

    def db_for_read(self, model: Any, **hints: Any) -> str | None:
        return "second" if model._meta.app_label == "webhooks_app" else None


@pytest.fixture
def endpoint(settings: Any) -> Endpoint:
    """A failing endpoint, with rows for the other pages, in a project that has a read replica."""
    row = rows.endpoint()
    state(row, consecutive_failures=3, first_failure_at=timezone.now(), last_error="timeout")
    lose(row, 1)
    rows.attempt(row.deliveries.get())
    job(row)
    subscription()
    rows.entry()
    rows.inbound()
    Tenant.objects.create(id="acme", partner=Partner.objects.create(id="reseller"))
    settings.DATABASE_ROUTERS = [ReplicaRouter()]
    return row


def crawl(client: Client, start: str, prefix: str) -> set[str]:
    """Load every linked page, check that its links start with `prefix`, and return the paths."""
    pending, seen = [start], {start}
    while pending:
        url = pending.pop()
        response = client.get(url)
        assert response.status_code == 200, url
        for attribute, target in re.findall(
            r'(href|action)="(/(?!static/)[^"]+)"', response.getvalue().decode()
        ):
            assert target.startswith(prefix), url
            key = target if "tab=" in target else target.partition("?")[0]
            if attribute == "href" and key not in seen:
                seen.add(key)
                pending.append(unescape(target))
    return seen


@pytest.mark.slow
@pytest.mark.parametrize("default_site_has_pages", [True, False])
def test_admin_links_stay_on_a_custom_site(
    boss: Client, endpoint: Endpoint, settings: Any, default_site_has_pages: bool
) -> None:
    default, custom = admin.AdminSite(), admin.AdminSite(name="backoffice")
    for site in (default, custom, custom):
        webhooks_admin.register(site)
    if not default_site_has_pages:
        webhooks_admin.unregister(default)
    settings.ROOT_URLCONF = (path("office/", custom.urls), path("admin/", default.urls))
    root = "/office/webhooks_app/"
    visited = crawl(boss, root, "/office/")
    models = {url.split("/")[3] for url in visited if url.endswith("/change/")}
    assert models >= {"endpoint", "delivery", "attempt", "event", "job", "tenant", "topicsubscription"}

    for verb, data in {"enable": {}, "ignore": {}, "recover": {"since": "1h", "confirmed": "1"}}.items():
        response = boss.post(f"{root}endpoint/{endpoint.pk}/do/{verb}/", data, follow=True)
        assert response.redirect_chain[0][0].startswith(root)
        assert b'"/admin/' not in response.content

    settings.WEBHOOKS = {**settings.WEBHOOKS, "SITE_URL": "https://shop.example"}
    prefix = "admin" if default_site_has_pages else "office"
    assert admin_url("app_list", "webhooks_app") == f"https://shop.example/{prefix}/webhooks_app/"


@pytest.mark.parametrize("model", [Endpoint, Tenant])
def test_site_with_a_projects_own_model_admin_has_a_plain_index(
    boss: Client, settings: Any, model: Any
) -> None:
    custom = admin.AdminSite(name="backoffice")
    custom.register(model)
    settings.ROOT_URLCONF = (path("office/", custom.urls), path("admin/", admin.site.urls))
    assert f'href="/office/webhooks_app/{model._meta.model_name}/"' in boss.get("/office/webhooks_app/").text


@pytest.mark.slow
@pytest.mark.parametrize("namespace", ["api", "account"])
def test_portal_links_stay_in_the_projects_namespace(
    visitor: Callable[[str], Client], endpoint: Endpoint, settings: Any, namespace: str
) -> None:
    settings.WEBHOOKS = {
        **settings.WEBHOOKS,
        "ACTOR_RESOLVER": "tests.support.pages.portal_fixtures.actor_of",
    }
    portal = [path("portal/", include("webhooks_app.portal.urls"))]
    settings.ROOT_URLCONF = tuple(path(f"{name}/", include((portal, name))) for name in ("api", "account"))
    client, root = visitor("jo@acme"), f"/{namespace}/portal/"
    page = f"{root}{endpoint.public_id}/"
    delivery = f"{root}deliveries/{endpoint.deliveries.get().public_id}/"
    assert crawl(client, root, root) >= {page, delivery, f"{page}settings/", f"{root}events/"}
    assert client.post(f"{page}pause/")["Location"] == f"{page}?done=paused"
    assert Client().post(f"{page}pause/")["Location"].endswith(f"?next={root}")
