"""HTTP clients for the people and programs that use a host project."""

import hmac
import json
import re
from typing import Any
from urllib.parse import urljoin

import requests

from .host import GITHUB_SECRET, PASSWORD, TIMEOUT, Host


class Client(requests.Session):
    """An anonymous visitor. It follows redirects only after a POST."""

    def __init__(self, host: Host) -> None:
        super().__init__()
        self.host = host
        self.trust_env = False
        self.headers["Connection"] = "close"

    def request(
        self, method: str, url: str, *, expect: int | None = 200, **options: Any
    ) -> requests.Response:
        options |= {"timeout": TIMEOUT, "allow_redirects": method == "POST"}
        response = super().request(method, urljoin(self.host.web.url, url), **options)
        assert expect in (None, response.status_code), (
            f"{method} {url} returned {response.status_code}: {response.text[:500]}\n{self.host.web.tail(40)}"
        )
        return response

    def submit(self, page: str, data: dict[str, str], *, to: str = "") -> requests.Response:
        """Load a page and post its hidden fields together with `data`."""
        hidden = re.findall(r'type="hidden"\s+name="(\w+)"\s+value="([^"]*)"', self.get(page).text)
        return self.post(to or page, data=dict(hidden) | data)


def api_client(host: Host) -> Client:
    client = Client(host)
    client.headers["Authorization"] = f"Bearer {host.api_key}"
    return client


def admin_client(host: Host) -> Client:
    client = Client(host)
    client.submit("/admin/login/", {"username": "admin", "password": PASSWORD, "next": "/admin/"})
    return client


def portal_client(host: Host) -> Client:
    body = {"tenant_id": "acme", "permissions": ["webhooks:manage"]}
    link = api_client(host).post("/webhooks/v1/portal-links", json=body, expect=201).json()["link"]
    client = Client(host)
    assert client.get(link, expect=302).headers["Location"] == "/webhooks/portal/"
    return client


def place_order(host: Host, item: str, *, declined: bool = False) -> None:
    Client(host).post(
        "/shop/orders/", json={"item": item, "declined": declined}, expect=400 if declined else 201
    )


def send_github_webhook(host: Host, item: str) -> None:
    body = json.dumps({"item": item}).encode()
    headers = {
        "Content-Type": "application/json",
        "X-GitHub-Event": "push",
        "X-GitHub-Delivery": item,
        "X-Hub-Signature-256": "sha256=" + hmac.new(GITHUB_SECRET.encode(), body, "sha256").hexdigest(),
    }
    Client(host).post("/webhooks/in/github/", data=body, headers=headers)
