"""The list of API keys, and the mistakes that would make a new key useless."""

from datetime import timedelta
from io import StringIO

from django.core.management import call_command
from django.utils import timezone

from tests.support.pages import rows
from tests.support.pages.admin import confirm_action, list_url, listed
from tests.support.pages.portal import text_of
from tests.support.pages.rows import OPERATOR
from webhooks_app.actions.access.api_keys import create_api_key
from webhooks_app.actions.access.portal_links import create_link
from webhooks_app.models import ApiKey


def test_portal_links_are_hidden_but_can_be_found_and_revoked(admin_client):
    key = create_api_key(
        OPERATOR, scope="platform", permissions=["webhooks:read"], environment="live"
    ).api_key
    link = create_link(OPERATOR, tenant_id="acme").row
    assert listed(admin_client, "apikey") == [key.pk]
    assert listed(admin_client, "apikey", kind="links") == [link.pk]
    assert listed(admin_client, "apikey", q=link.public_id) == [link.pk]
    page = admin_client.post(
        f"{list_url('apikey')}?kind=links", {"action": "revoke_selected", "_selected_action": link.pk}
    )
    confirm_action(admin_client, page)
    link.refresh_from_db()
    assert link.revoked_at is not None


KEY = {"name": "Sync", "scope": "tenant", "environment": "live", "permissions": ["webhooks:read"]}


def test_expired_key_is_not_issued(admin_client):
    data = {**KEY, "scope_id": "acme", "expires_at_0": "2020-01-01", "expires_at_1": "12:00"}
    assert "must be in the future" in text_of(admin_client.post(f"{list_url('apikey')}add/", data))
    assert not ApiKey.objects.exists()


def test_list_shows_the_expiry(admin_client):
    expires_at = timezone.now() + timedelta(days=400)
    create_api_key(OPERATOR, scope="platform", expires_at=expires_at)
    text = text_of(admin_client.get(list_url("apikey")))
    assert f"{expires_at:%Y-%m-%d}" in text
    assert "Expired" not in text
    ApiKey.objects.update(expires_at=timezone.now())
    assert "Expired" in text_of(admin_client.get(list_url("apikey")))


def test_key_for_an_id_in_another_case_has_a_warning(admin_client):
    rows.endpoint(tenant_id="acme")
    for tenant_id in ("Acme", "acme", "birch"):
        page = admin_client.post(f"{list_url('apikey')}add/", {**KEY, "scope_id": tenant_id})
        errors = StringIO()
        call_command(
            "webhooks_apikey", "create", f"--scope=tenant:{tenant_id}", stdout=StringIO(), stderr=errors
        )
        for text in (text_of(page), errors.getvalue()):
            assert ("case-sensitive" in text) == (tenant_id == "Acme")
