"""Create portal links and open them."""

from typing import Any

import pytest
from django.test import Client

from tests.support.api import rows
from tests.support.api.client import Api
from webhooks_app.actions.access.api_keys import create_api_key

MANAGE = ["webhooks:manage"]


@pytest.fixture
def service() -> Api:
    """An API client with a platform key."""
    created = create_api_key(rows.OPERATOR, scope="platform", permissions=MANAGE, environment="live")
    return Api(created.key)


def link(service: Api, **given: Any) -> str:
    response = service.post("/portal-links", {"tenant_id": "acme", **given})
    assert response.status_code == 201, response.content
    return str(response.json()["link"])


def enter(url: str, client: Client | None = None) -> tuple[Client, Any]:
    client = client or Client()
    return client, client.get(url.removeprefix("http://testserver"), secure=True, follow=True)
