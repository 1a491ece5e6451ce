"""Portal links are listed separately from API keys."""

from tests.support.pages.admin import list_url, listed
from tests.support.pages.rows import OPERATOR
from webhooks_app.actions.access.api_keys import create_api_key
from webhooks_app.actions.access.portal_links import create_link


def test_portal_links_are_hidden_but_can_be_found_and_revoked(admin_client):
    key = create_api_key(
        OPERATOR, scope="platform", permissions=["webhooks:read"], environment="live"
    ).api_key
    link = create_link(OPERATOR, tenant_id="acme").row
    assert listed(admin_client, "apikey") == [key.pk]
    assert listed(admin_client, "apikey", kind="links") == [link.pk]
    assert listed(admin_client, "apikey", q=link.public_id) == [link.pk]
    admin_client.post(
        f"{list_url('apikey')}?kind=links", {"action": "revoke_selected", "_selected_action": link.pk}
    )
    link.refresh_from_db()
    assert link.revoked_at is not None
