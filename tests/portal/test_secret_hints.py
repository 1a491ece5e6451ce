"""Users who may rotate a secret see four of its characters, and nothing else contains them."""

import logging

import pytest
from django.contrib.auth.models import Permission, User

from tests.portal.signatures import (
    HINT,
    SECRET,
    create,
    deliver,
    read,
    read_hints,
    receiver,
    run_test,
)
from tests.support.actions.builders import OPERATOR
from tests.support.api import rows
from tests.support.api.client import Api
from tests.support.pages.admin import page_url, verb_url
from tests.support.pipeline.fixtures import clock
from webhooks_app import Actor, event_types
from webhooks_app.actions.endpoints.secret_hints import list_secret_hints
from webhooks_app.actions.endpoints.secrets import rotate_secret
from webhooks_app.models import EndpointSecret

__all__ = ["clock", "receiver"]


def list_pages(customer, endpoint):
    delivery = deliver()
    home = f"/portal/{endpoint.public_id}/"
    return [
        home,
        f"{home}settings/",
        f"/portal/deliveries/{delivery.public_id}/",
        run_test(customer, endpoint),
    ]


def test_only_users_who_may_rotate_see_the_hint(receiver, visitor, admin_client, client):
    receiver.status = 401
    endpoint, customer = create(receiver, secret=SECRET), visitor("jo@acme")
    pages = list_pages(customer, endpoint)
    for url in (*pages, f"/portal/{endpoint.public_id}/secret/"):
        response = customer.get(url)
        assert read_hints(response.text) == [HINT], url
        assert SECRET[-6:-1] not in response.text
        assert "no-store" in response["Cache-Control"]
    for url in pages:
        assert not read_hints(read(visitor("al@acme!"), url))
        assert visitor("eve@other").get(url).status_code == 404
    assert read_hints(read(admin_client, verb_url(endpoint.pk, "rotate-secret"))) == [HINT]
    support = User.objects.create_user("support", is_staff=True)
    support.user_permissions.set(Permission.objects.filter(codename="view_endpoint"))
    client.force_login(support)
    assert not read_hints(read(client, page_url("endpoint", endpoint.pk)))
    assert client.get(verb_url(endpoint.pk, "rotate-secret")).status_code == 403


def test_hint_requires_access_to_the_endpoints_events():
    event_types.event_type("salary.paid", permission="salaries:read")
    endpoint = rows.endpoint("acme", events=["salary.paid"], secret=SECRET)
    for permissions, count in (({"webhooks:secrets"}, 0), ({"webhooks:secrets", "salaries:read"}, 1)):
        assert (
            len(list_secret_hints(Actor("user", "1", "tenant", "acme", permissions=permissions), endpoint))
            == count
        )


def test_each_active_secret_has_a_hint(visitor, clock):
    endpoint, customer = rows.endpoint("acme", secret=SECRET), visitor("jo@acme")
    new_hint = rotate_secret(OPERATOR, endpoint, overlap_hours=24).secret[-5:-1]
    url = f"/portal/{endpoint.public_id}/settings/"
    assert read_hints(read(customer, url)) == [new_hint, HINT]
    assert "Old secret, in use until" in read(customer, url)
    clock.advance(hours=25)
    assert read_hints(read(customer, url)) == [new_hint]


@pytest.mark.parametrize(
    ("values", "hints"),
    [
        ({"secret": "whsec_" + "A" * 28 + "wxyz"}, ["wxyz"]),
        ({"secret": "whsec_" + "A" * 30 + "xyzA=="}, ["xyzA"]),
        ({"signing": ["sha256"], "secret": "x" * 20 + "<i>&"}, ["&lt;i&gt;&amp;"]),
        ({"signing": ["sha256"], "secret": "x" * 23}, []),
        ({"signing": ["sha256"], "existing_secrets": ["🔑" * 6, "abcd" + "=" * 30]}, []),
        ({"signing": ["django-webhook"], "existing_secrets": []}, []),
        ({"signing": ["v1a"]}, []),
        ({"signing": ["v1a", "v1"], "secret": SECRET}, [HINT]),
    ],
)
def test_only_long_shared_secrets_have_a_hint(visitor, values, hints):
    endpoint = rows.endpoint("acme", **values)
    assert read_hints(visitor("jo@acme").get(f"/portal/{endpoint.public_id}/settings/").text) == hints


def test_unreadable_secret_can_still_be_rotated(visitor):
    endpoint = rows.endpoint("acme")
    EndpointSecret.objects.update(sealed="damaged")
    assert not read_hints(read(visitor("jo@acme"), f"/portal/{endpoint.public_id}/secret/"))


def test_hint_is_in_no_log_table_export_or_api_response(receiver, visitor, caplog):
    caplog.set_level(logging.DEBUG)
    caplog.set_level(logging.DEBUG, "django")
    caplog.set_level(logging.DEBUG, "webhooks_app")
    receiver.status = 401
    hint = "~Z~Q"  # IDs and base64 cannot contain this by chance.
    endpoint = create(receiver, signing=["sha256"], secret="x" * 30 + hint)
    customer = visitor("jo@acme")
    for url in list_pages(customer, endpoint):
        assert read_hints(read(customer, url)) == [hint]
    paths = (f"/webhooks/{endpoint.public_id}{suffix}" for suffix in ("", "/health", "/secrets"))
    responses = [Api(client=customer).get(path) for path in paths]
    responses += [customer.get(f"/portal/export/{table}.csv") for table in ("deliveries", "attempts")]
    for response in responses:
        assert response.status_code == 200
        assert hint.encode() not in response.getvalue()
    assert caplog.text
    assert hint not in caplog.text
    assert hint not in str(rows.snapshot())
