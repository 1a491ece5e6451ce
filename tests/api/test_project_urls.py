"""The API works inside the project's URL namespaces and behind LoginRequiredMiddleware."""

from typing import Any

import pytest
from django.test import Client
from django.urls import NoReverseMatch, include, path

from tests.support.api.client import ROOT, Api
from webhooks_app.conf.routing import reverse_url

WEBHOOK = {"url": "https://x.hooks.test/in", "events": ["*"]}


def mounted(namespace: str, instance: str | None = None) -> Any:
    patterns = [
        path("portal/", include("webhooks_app.portal.urls")),
        path("", include("webhooks_app.urls", namespace=instance)),
    ]
    return path(f"{namespace}/", include((patterns, namespace)))


@pytest.mark.parametrize("prefix", ["/api", "/outer/inner"])
def test_links_stay_in_the_namespace_of_the_request(mine: Api, settings: Any, prefix: str) -> None:
    settings.ROOT_URLCONF = (mounted("api"), path("outer/", include(([mounted("inner", "hooks")], "outer"))))
    client, root = Client(**mine.headers), f"{prefix}/v1"
    created, repeated = (
        client.post(f"{root}/webhooks", WEBHOOK, "application/json", headers={"Idempotency-Key": "1"})
        for _ in range(2)
    )
    assert created.json()["secret"].startswith("whsec_")
    assert created["Location"] == repeated["Content-Location"] == f"{root}/webhooks/{created.json()['id']}"
    assert client.get(f"{root}/nothing").json()["type"] == f"{root}/docs/#route_not_found"
    assert client.get(f"{root}/docs")["Location"] == f"{root}/docs/"
    link = client.post(f"{root}/portal-links", {}, "application/json").json()["link"]
    assert link.startswith(f"http://testserver{prefix}/portal/enter/")


def test_urls_are_reversed_without_a_request(settings: Any) -> None:
    settings.ROOT_URLCONF = (mounted("api", "hooks"),)
    assert reverse_url("webhooks_app:schema", ["order.paid"]) == "/api/v1/schemas/order.paid.json"
    with pytest.raises(NoReverseMatch):
        reverse_url("webhooks_in:receive", ["stripe"])


def test_login_required_middleware_does_not_redirect_api_requests(mine: Api, settings: Any) -> None:
    settings.MIDDLEWARE = [*settings.MIDDLEWARE, "django.contrib.auth.middleware.LoginRequiredMiddleware"]
    webhook_id = mine.post("/webhooks", {**WEBHOOK, "signing": ["v1a"]}).json()["id"]
    client = Client()
    assert client.get(f"{ROOT}/docs")["Location"] == f"{ROOT}/docs/"
    for public in ("docs/", "docs/events/", "openapi.json", f"webhooks/{webhook_id}/jwks.json"):
        assert client.get(f"{ROOT}/{public}").status_code == 200
    assert client.get(f"{ROOT}/webhooks").status_code == 401
    assert client.get(f"{ROOT}/nothing").status_code == 404
    assert client.post(f"{ROOT}/receipts", {}, "application/json").status_code == 400
