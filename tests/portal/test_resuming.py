"""A renewed frame returns to its last page, if the new session has that page."""

import pytest
from django.test import Client

from tests.support.pages import rows
from webhooks_app import create_portal_link


def open_link(*addresses, page=None):
    url = create_portal_link(tenant="acme", permissions=["webhooks:read"]).url
    query = {"framed": "1", "resume": addresses, **({"next": page} if page else {})}
    return Client().get(url, query, secure=True, follow=True).redirect_chain[-1][0]


@pytest.mark.parametrize("tenant_id", ["acme", "birch"])
def test_only_the_accounts_own_pages_are_resumed(tenant_id):
    endpoint = rows.endpoint(tenant_id=tenant_id, url="https://in.hooks.test/")
    delivery = rows.delivery(endpoint, rows.event(tenant_id=tenant_id))
    for path in (
        f"/portal/{endpoint.public_id}/missed/?earlier=1",
        f"/portal/deliveries/{delivery.public_id}/",
        f"/portal/tests/{rows.attempt(delivery).public_id}/",
    ):
        assert open_link(path, page="events/") == (path if tenant_id == "acme" else "/portal/events/")


@pytest.mark.parametrize(
    "address",
    [
        "/portal/whk_1/test/",
        "/portal/recoveries/job_1/",
        "/admin/",
        "//example.com/",
        "/portal/enter/a/",
        "\x00",
    ],
)
def test_other_addresses_are_skipped_without_a_message(address):
    assert open_link(address) == "/portal/"
    assert open_link(address, "/portal/security/?done=saved") == "/portal/security/"
