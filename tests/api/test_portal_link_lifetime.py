"""A portal link and its session end when the API key or staff user that created the link loses access."""

from collections.abc import Callable
from datetime import datetime, timedelta

import pytest
from django.contrib.auth.models import User
from django.test import Client
from django.utils import timezone

from tests.support.api.client import Api
from tests.support.api.rows import OPERATOR
from webhooks_app.actions.access.api_keys import revoke_api_key
from webhooks_app.models import ApiKey, AuditEntry, Endpoint, Tenant

LINK = {"tenant_id": "a", "permissions": ["webhooks:manage"]}
WAYS_TO_LOSE_ACCESS = {
    "revoked": lambda keys: revoke_api_key(OPERATOR, keys.get().public_id),
    "revoked without its links": lambda keys: keys.update(revoked_at=timezone.now()),
    "expired": lambda keys: keys.update(expires_at=timezone.now() - timedelta(hours=1)),
    "deleted": lambda keys: keys.delete(),
    "tenant moved": lambda keys: Tenant.objects.filter(pk="a").update(partner_id="q"),
}


def create_link(caller: Api) -> str:
    return caller.post("/portal-links", LINK).json()["link"]


@pytest.mark.slow
@pytest.mark.parametrize("way", WAYS_TO_LOSE_ACCESS)
def test_links_and_open_sessions_end_with_their_key(api: Callable[..., Api], way: str) -> None:
    partner, session, unrelated = api("partner:p"), Client(), Client()
    unused = create_link(partner)
    session.get(create_link(partner))
    unrelated.get(create_link(api("tenant:a")))
    token = session.get("/portal/add/").context["csrf_token"]

    WAYS_TO_LOSE_ACCESS[way](ApiKey.objects.filter(scope="partner"))

    assert Client().get(unused).status_code == 403
    assert session.get("/portal/").status_code in (302, 403)
    form = {"url": "https://x.hooks.test/in", "events": "*", "csrfmiddlewaretoken": token}
    assert session.post("/portal/add/", form).status_code in (302, 401, 403)
    assert not Endpoint.objects.exists()
    assert unrelated.get("/portal/").status_code == 200


def test_revoking_a_key_records_its_links_as_revoked(mine: Api) -> None:
    key = ApiKey.objects.get()
    link_id = mine.post("/portal-links", LINK).json()["id"]
    revoke_api_key(OPERATOR, key.public_id)
    assert ApiKey.objects.get(public_id=link_id).revoked_at is not None
    assert AuditEntry.objects.get(action="portal_link.revoked").target_id == link_id


def test_link_reports_the_earlier_expiry_of_its_key(mine: Api) -> None:
    expires_at = timezone.now().replace(microsecond=0) + timedelta(minutes=10)
    ApiKey.objects.update(expires_at=expires_at)
    assert datetime.fromisoformat(mine.post("/portal-links", LINK).json()["expires_at"]) == expires_at


@pytest.mark.parametrize("way", ["deactivated", "deleted"])
def test_links_end_with_the_staff_account_that_created_them(admin_client: Client, way: str) -> None:
    staff, session = Api(client=admin_client), Client()
    unused = create_link(staff)
    assert session.get(create_link(staff), follow=True).status_code == 200

    if way == "deleted":
        User.objects.all().delete()
    else:
        User.objects.update(is_active=False)

    assert Client().get(unused).status_code == 403
    assert session.get("/portal/").status_code in (302, 403)
