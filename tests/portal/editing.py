"""Fill in and submit the endpoint form."""

import re
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Any

import pytest
from django.test import Client

from tests.support.net.receiver import Receiver
from tests.support.pages import rows
from tests.support.pages.admin import fields_of, list_url, settings_url
from webhooks_app.actions.deliveries.attempt import send_test
from webhooks_app.models import Endpoint

URL, OTHER_URL = "https://one.hooks.test/in", "https://two.hooks.test/in"


@dataclass
class Editor:
    """Submits the forms of the portal or the admin as a browser does."""

    client: Client
    is_admin: bool = False

    @property
    def url(self) -> str:
        endpoint = Endpoint.objects.get()
        return settings_url(endpoint.pk) if self.is_admin else f"/portal/{endpoint.public_id}/settings/"

    def add(self, **values: Any) -> Any:
        url = f"{list_url('endpoint')}add/" if self.is_admin else "/portal/add/"
        values = {"url": URL, "tenant_id": "acme", "events_typed": "order.*", **values}
        return self.client.post(url, fields_of(self.client.get(url).text, **values))

    def edit(self, page: Any = None, /, **values: Any) -> Any:
        return self.client.post(self.url, fields_of((page or self.client.get(self.url)).text, **values))

    def save(self, page: Any = None, /, **values: Any) -> Endpoint:
        response = self.edit(page, **values)
        assert response.status_code == 302, response.context["form"].errors
        return Endpoint.objects.get()


@pytest.fixture
def portal(visitor: Callable[[str], Client]) -> Editor:
    return Editor(visitor("jo@acme"))


@pytest.fixture(params=["portal", "admin"])
def editor(request: Any, portal: Editor, admin_client: Client) -> Editor:
    return portal if request.param == "portal" else Editor(admin_client, is_admin=True)


@pytest.fixture
def receiver(configure: Any) -> Iterator[Receiver]:
    with Receiver() as server:
        hosts = {"*.e2e": ["127.0.0.1"]}
        configure(REQUIRE_HTTPS=False, EXTRA_PORTS=[server.port], STATIC_HOSTS=hosts)
        yield server


def create(**options: Any) -> Endpoint:
    return rows.registered(url=URL, tenant_id="acme", **options).endpoint


def sent_headers(receiver: Receiver) -> dict[str, str]:
    assert not send_test(rows.OPERATOR, Endpoint.objects.get()).error
    return {name.lower(): value for name, value in receiver.at("acme")[-1].headers.items()}


def summary_links(response: Any) -> list[str]:
    """Return the fields that the error summary links to, and check that they follow it on the page."""
    summary, _, remainder = response.text.partition('role="alert"')[2].partition("</section>")
    names = re.findall(r'href="#(\w+)"', summary)
    assert all(f'id="{name}"' in remainder for name in names)
    return names
