"""Forms that are submitted again after their response was lost. `tests/browser` has the grid of habits."""

from unittest.mock import patch

import pytest

from tests.portal.editing import OTHER_URL, URL
from tests.support.pages.admin import fields_of, list_url
from webhooks_app import endpoints
from webhooks_app.models import ApiKey, AuditEntry, Endpoint, IdempotencyRecord

ADD = "/portal/add/"


def fill_in(client, path=ADD, **values):
    return fields_of(client.get(path).text, url=URL, events_typed="order.*", **values)


@pytest.mark.parametrize("detour", [{"url": ""}, {"events_typed": ""}, {"check": "1"}])
def test_corrected_form_does_not_add_a_second_endpoint_unnoticed(visitor, detour):
    client = visitor("jo@acme")
    fields = fill_in(client)
    client.post(ADD, fields)

    page = client.post(ADD, fields | detour)
    page = client.post(ADD, fields_of(page.text, url=OTHER_URL, events_typed="order.*"))
    assert "The first submission added" in page.text
    assert Endpoint.objects.count() == 1

    client.post(ADD, fields_of(page.text))
    assert Endpoint.objects.count() == 2


@pytest.mark.parametrize("action", ["add", "secret", "consumer"])
def test_submission_that_an_earlier_release_has_handled_is_not_repeated(visitor, configure, action):
    configure(PULL_ENDPOINTS=True)
    endpoint = endpoints.create_pull(["order.*"], tenant="acme").endpoint
    client = visitor("jo@acme")
    path = ADD if action == "add" else f"/portal/{endpoint.public_id}/{action}/"
    fields = fill_in(client, f"{path}?rotate=1" if action == "consumer" else path)
    assert client.post(path, fields).status_code == 200
    # This is what 0.11.0 stores.
    IdempotencyRecord.objects.update(key=f"portal:{fields['once']}", fingerprint="", headers={})
    action_count = AuditEntry.objects.count()

    assert "already been submitted" in client.post(path, fields).text
    assert AuditEntry.objects.count() == action_count


@pytest.mark.parametrize("token", ["a\x00b", "ü" * 1000])
def test_damaged_token_still_adds_one_endpoint(visitor, token):
    client = visitor("jo@acme")
    fields = fill_in(client, once=token)
    assert [client.post(ADD, fields).status_code for _ in range(2)] == [200, 409]
    assert Endpoint.objects.count() == 1


def test_reload_after_a_server_error_does_not_claim_that_an_api_key_exists(admin_client):
    path = f"{list_url('apikey')}add/"
    values = {"name": "CI", "scope": "platform", "permissions": ["webhooks:read"]}
    fields = fields_of(admin_client.get(path).text, **values)
    with patch.object(ApiKey, "save", side_effect=ConnectionError), pytest.raises(ConnectionError):
        admin_client.post(path, fields)

    assert "Check whether the key is listed" in admin_client.post(path, fields, follow=True).text
    assert not ApiKey.objects.exists()
