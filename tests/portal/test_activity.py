"""The links on an endpoint's Activity tab."""

import re
from collections.abc import Callable
from datetime import timedelta
from html import unescape

from django.test import Client
from django.utils import timezone

from tests.support.api import rows


def follow(client: Client, url: str, page: str, text: str) -> str:
    (query,) = re.findall(rf'<a href="(\?[^"]*)">{text}</a>', page)
    return client.get(url + unescape(query)).text


def list_ids(page: str) -> list[str]:
    return re.findall(r'name="id" value="(dlv_\w+)"', page)


def test_failed_tile_links_to_the_deliveries_that_it_counts(visitor: Callable[[str], Client]) -> None:
    client = visitor("jo@acme")
    endpoint = rows.endpoint(tenant_id="acme")
    url = f"/portal/{endpoint.public_id}/"
    now = timezone.now()
    created_at = now - timedelta(days=5)
    old, recent = (
        rows.delivery(endpoint, state="exhausted", created_at=created_at, finished_at=now - age)
        for age in (timedelta(days=2), timedelta(minutes=5))
    )

    listed = follow(client, url, client.get(url, {"period": "24h"}).text, "1")
    assert list_ids(listed) == [recent.public_id]
    assert "Finished since" in listed
    assert list_ids(follow(client, url, listed, "Any time")) == [recent.public_id, old.public_id]

    listed = follow(client, url, client.get(url, {"period": "7d"}).text, "2")
    assert list_ids(listed) == [recent.public_id, old.public_id]
    assert "Finished since" in client.get(f"{url}replay/", {"finished_since": "24h"}).text
