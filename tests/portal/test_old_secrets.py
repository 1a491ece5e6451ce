"""Ending a rotation's overlap early, and rotating from an outdated page."""

import pytest

from tests.portal.repairing import create, follow, portal, send
from tests.support.actions.fixtures import network
from tests.support.actions.receiving import receiver
from tests.support.pages.admin import fields_of, page_url
from tests.support.pages.portal import text_of
from webhooks_app import endpoints
from webhooks_app.conf.definition import PORTAL_OPTIONS
from webhooks_app.models import AuditEntry, EndpointSecret

__all__ = ["create", "network", "portal", "receiver"]


def list_versions():
    return list(EndpointSecret.objects.order_by("version").values_list("version", flat=True))


@pytest.fixture
def open_confirmation(portal, admin_client):
    """Return a function that follows Expire now, and returns another that confirms it."""

    def run(interface, endpoint):
        client = portal if interface == "portal" else admin_client
        url = (
            f"/portal/{endpoint.public_id}/settings/"
            if client is portal
            else page_url("endpoint", endpoint.pk)
        )
        page = follow(client, client.get(url), r"\s*Expire now")
        assert "You cannot undo this." in text_of(page)
        return lambda: client.post(page.wsgi_request.path, fields_of(page.text), follow=True)

    return run


@pytest.mark.parametrize("interface", ["portal", "admin", "api", "python", "keep_secret"])
def test_only_the_current_secret_signs(create, receiver, admin_client, open_confirmation, interface):
    endpoint = create()
    endpoints.rotate(endpoint)
    send(1)
    if interface == "api":
        url = f"/webhooks/v1/webhooks/{endpoint.public_id}/expire-old-secrets"
        assert admin_client.post(url, content_type="application/json").status_code == 200
    elif interface == "python":
        assert endpoints.expire_old_secrets(endpoint) == 1
    elif interface == "keep_secret":
        endpoints.rotate(endpoint, overlap_hours=0, signing=["v1"], keep_secret=True)
    else:
        confirm = open_confirmation(interface, endpoint)
        assert list_versions() == [1, 2]
        assert "The old secret has expired." in text_of(confirm())
    send(1)
    assert [len(post.headers["webhook-signature"].split()) for post in receiver.posts] == [2, 1]
    assert list_versions() == [2]
    assert endpoints.expire_old_secrets(endpoint) == 0
    assert AuditEntry.objects.filter(action="webhook.old_secrets_expired").count() == 1


@pytest.mark.parametrize("interface", ["portal", "admin"])
def test_outdated_page_does_not_end_a_later_overlap(create, open_confirmation, interface):
    endpoint = create()
    endpoints.rotate(endpoint)
    confirm = open_confirmation(interface, endpoint)
    endpoints.rotate(endpoint)
    confirm()
    assert list_versions() == [2, 3]


@pytest.mark.parametrize("is_edited", [False, True])
def test_outdated_rotation_page_keeps_the_new_schemes(create, portal, configure, is_edited):
    configure(PORTAL_OPTIONS=PORTAL_OPTIONS)
    endpoint = create()
    url = f"/portal/{endpoint.public_id}/secret/"
    form = fields_of(portal.get(url).text, **({"signing": ["svix"]} if is_edited else {}))
    endpoints.rotate(endpoint, signing=["v1", "sha256"], keep_secret=True)
    assert ("changed after you opened the page" in text_of(portal.post(url, form))) == is_edited
    current = EndpointSecret.objects.get(expires_at=None)
    assert (current.version, set(current.scheme.split())) == (1 if is_edited else 2, {"v1", "sha256"})
