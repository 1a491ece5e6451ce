"""Every kind of credential works while it is valid, and is rejected when it is wrong, expired or revoked."""

from collections.abc import Callable
from dataclasses import dataclass
from datetime import timedelta
from functools import partial

import pytest
import standardwebhooks
from django.conf import settings
from django.contrib.auth.models import User
from django.contrib.sessions.models import Session
from django.http import HttpResponse
from django.test import Client, RequestFactory
from django.utils import timezone

from tests.support.api.rows import OPERATOR
from webhooks_app import create_portal_link, endpoints, revoke_portal_link
from webhooks_app.actions.access.api_keys import create_api_key, revoke_api_key
from webhooks_app.inbound import receipt_for, webhook
from webhooks_app.models import ApiKey, EndpointSecret

pytestmark = pytest.mark.usefixtures("tenants")

API = "/webhooks/v1"
SECRET = "whsec_" + "QUJD" * 8
NEW_SECRET = "whsec_" + "WFla" * 8
ID_SUFFIX = "01ARZ3NDEKTSV4RRFFQ69G5FAV"


@dataclass
class Credential:
    """`use` presents a value, and returns the response's status."""

    value: str
    use: Callable[[str], int]
    expire: Callable[[], object]
    revoke: Callable[[], object]
    accepted: int = 200
    rejected: int = 401


def set_expired(rows, field="expires_at"):
    return lambda: rows.update(**{field: timezone.now() - timedelta(seconds=1)})


def get_with_token(path, token):
    return Client().get(API + path, headers={"Authorization": f"Bearer {token}"}).status_code


def get_with_cookie(path, name, value):
    return Client(headers={"Cookie": f"{name}={value}"}).get(path).status_code


def build_api_key(configure, *, scope, scope_id=None, path="/webhooks"):
    created = create_api_key(
        OPERATOR,
        scope=scope,
        scope_id=scope_id,
        permissions=["webhooks:manage"],
        expires_at=timezone.now() + timedelta(hours=1),
    )
    revoke = partial(revoke_api_key, OPERATOR, created.api_key.public_id)
    return Credential(created.key, partial(get_with_token, path), set_expired(ApiKey.objects), revoke)


def build_staff_session(configure, *, path, rejected):
    client = Client()
    client.force_login(User.objects.create_superuser("operator"))
    name = settings.SESSION_COOKIE_NAME
    return Credential(
        client.cookies[name].value,
        partial(get_with_cookie, path, name),
        set_expired(Session.objects, "expire_date"),
        lambda: User.objects.update(is_active=False),
        rejected=rejected,
    )


def build_portal_link(configure):
    link = create_portal_link("a")
    return Credential(
        link.url.removesuffix("/"),
        lambda url: Client().get(url + "/" * link.url.endswith("/")).status_code,
        set_expired(ApiKey.objects),
        partial(revoke_portal_link, link),
        accepted=302,
        rejected=403,
    )


def build_portal_session(configure):
    link = create_portal_link("a")
    secret, _, details = Client().get(link.url).cookies["webhooks_portal"].value.partition(".")
    return Credential(
        secret,
        lambda secret: get_with_cookie("/portal/", "webhooks_portal", f"{secret}.{details}"),
        set_expired(ApiKey.objects),
        partial(revoke_portal_link, link),
        rejected=403,
    )


def build_pull_token(configure):
    configure(PULL_ENDPOINTS=True)
    endpoint, _, token = endpoints.create_pull(["*"], tenant="a")

    def pull(token):
        path = f"{API}/webhooks/{endpoint.public_id}/pull"
        return (
            Client()
            .post(path, {}, "application/json", headers={"Authorization": f"Bearer {token}"})
            .status_code
        )

    # A token has no lifetime of its own, and ends with its endpoint.
    return Credential(
        token, pull, partial(endpoints.delete, endpoint), partial(endpoints.rotate_token, endpoint)
    )


def build_receipt_secret(configure):
    """A rotation's previous secret. A receipt that it signs gets as far as the search for its delivery."""
    endpoint, _ = endpoints.create("https://a.hooks.test/", ["*"], tenant="a", secret=SECRET, receipts=True)
    endpoints.rotate(endpoint)
    headers = {
        "webhook-id": f"evt_{ID_SUFFIX}",
        "webhook-delivery-id": f"att_{ID_SUFFIX}",
        "webhook-endpoint-id": endpoint.public_id,
    }

    def send(secret):
        receipt = receipt_for(b"{}", headers, secret)
        return Client().post(f"{API}/receipts", receipt, "application/json").status_code

    expire = set_expired(EndpointSecret.objects.filter(expires_at__isnull=False))
    return Credential(SECRET, send, expire, partial(endpoints.expire_old_secrets, endpoint), accepted=404)


def build_signature(configure, *, is_provider):
    """A sender's signature, made by the official library. It expires with its timestamp."""
    secrets = [SECRET]
    times = [timezone.now()]
    view = webhook(lambda request: secrets, source="shop")(lambda request: HttpResponse())

    def send(secret):
        configure(INBOUND_SECRETS={"shop": {"scheme": "standard", "secrets": secrets}})
        body = '{"type": "order.paid"}'
        headers = {
            "webhook-id": "msg_1",
            "webhook-timestamp": str(int(times[-1].timestamp())),
            "webhook-signature": standardwebhooks.Webhook(secret).sign("msg_1", times[-1], body),
        }
        if is_provider:
            return Client().post("/webhooks/in/shop/", body, "application/json", headers=headers).status_code
        return view(RequestFactory().post("/", body, "application/json", headers=headers)).status_code

    def replace_secret():
        secrets[:] = [NEW_SECRET]

    return Credential(SECRET, send, lambda: times.append(times[0] - timedelta(minutes=6)), replace_secret)


KINDS = {
    "platform key": partial(build_api_key, scope="platform"),
    "partner key": partial(build_api_key, scope="partner", scope_id="p"),
    "tenant key": partial(build_api_key, scope="tenant", scope_id="a"),
    "metrics key": partial(build_api_key, scope="platform", path="/metrics"),
    "staff in the API": partial(build_staff_session, path=f"{API}/webhooks", rejected=401),
    "staff in the admin": partial(build_staff_session, path="/admin/webhooks_app/endpoint/", rejected=302),
    "portal link": build_portal_link,
    "portal session": build_portal_session,
    "pull token": build_pull_token,
    "receipt": build_receipt_secret,
    "provider": partial(build_signature, is_provider=True),
    "view": partial(build_signature, is_provider=False),
}


@pytest.mark.parametrize("state", ["valid", "wrong", "expired", "revoked"])
@pytest.mark.parametrize("kind", KINDS)
def test_only_a_valid_credential_is_accepted(configure, kind, state):
    credential = KINDS[kind](configure)
    value = credential.value
    match state:
        case "wrong":
            value = value[:-2] + ("b" if value[-2] == "a" else "a") + value[-1]
        case "expired":
            credential.expire()
        case "revoked":
            credential.revoke()
    assert credential.use(value) == (credential.accepted if state == "valid" else credential.rejected)
