"""Staff can do what the page on the admin says, with exactly the permissions that it lists."""

import re
from html import unescape

import pytest
from django.contrib.auth.models import Permission, User
from django.test import Client
from django.urls import reverse

from tests.support.manual import DOCS
from tests.support.pages.admin import fields_of, list_url, page_url, verb_url
from tests.support.pipeline.factories import EndpointFactory, emit_for
from tests.support.pipeline.receiver import reply
from webhooks_app.models import ApiKey, Delivery

pytestmark = pytest.mark.django_db(transaction=True)
PAGE = (DOCS / "howto/admin.md").read_text("utf-8")


def log_in(role):
    """Return the client of a staff user with the permissions of a role's row and of the rows above it."""
    table = re.search(rf"(?ms)^\| Role \|.*?^\| {role} \|.*?$", PAGE)[0]
    user = User.objects.create_user(role, is_staff=True)
    for row in table.splitlines():
        for codename in re.findall(r"`(\w+)`", row.split("|")[2]):
            permission = Permission.objects.get(content_type__app_label="webhooks_app", codename=codename)
            user.user_permissions.add(permission)
    client = Client()
    client.force_login(user)
    return client


def find_link(response, label):
    return unescape(re.search(rf'href="([^"]*)"[^>]*>\s*{label}', response.text)[1])


def submit(client, url, **changes):
    form = client.get(url)
    assert form.status_code == 200
    response = client.post(url, fields_of(form.text, **changes), follow=True)
    assert response.status_code == 200
    return response


@pytest.fixture
def endpoint(receiver, deliver):
    """A disabled endpoint that has missed one event, and whose receiver works again."""
    endpoint = EndpointFactory(tenant_id="acme")
    receiver.always(endpoint, reply(410))
    emit_for(endpoint)
    deliver()
    receiver.always(endpoint, reply(200))
    return endpoint


@pytest.mark.parametrize("button", ["Recover 1", "Recover this period"])
@pytest.mark.slow
def test_support_request_is_answered(endpoint, deliver, button):
    client = log_in(re.search(r"With the \[(\w+) role\]", PAGE)[1])
    search = reverse("admin:webhooks_app_endpoint_search")
    assert search in client.get(reverse("admin:app_list", args=["webhooks_app"])).text
    customer_url = client.get(search, {"q": "acme"}).url

    assert client.get(page_url("delivery", Delivery.objects.get().pk)).status_code == 200
    submit(client, find_link(client.get(customer_url), "Enable"))
    submit(client, verb_url(endpoint.pk, "test"))
    assert "Working" not in client.get(customer_url).text

    submit(client, find_link(client.get(customer_url), button))
    assert len(deliver()) == 1
    assert Delivery.objects.get().state == "delivered"

    link = submit(client, find_link(client.get(customer_url), "Create portal link")).context["url"]
    assert endpoint.public_id in Client().get(link, follow=True).text
    assert "Working" in client.get(customer_url).text


@pytest.mark.parametrize(
    ("role", "pages", "links"),
    [
        ("Read", [], []),
        ("Support", ["job_recover_all"], ["read", "replay"]),
        (
            "Operator",
            ["job_recover_all", "job_withdraw", "job_pause_sending", "endpoint_add"],
            ["read", "replay", "manage"],
        ),
    ],
)
def test_role_allows_only_its_tasks(endpoint, role, pages, links):
    client = log_in(role)
    for model in ("endpoint", "event", "delivery", "attempt", "job", "auditentry"):
        assert client.get(list_url(model)).status_code == 200
    for page in ("job_recover_all", "job_withdraw", "job_pause_sending", "endpoint_add"):
        assert client.get(reverse(f"admin:webhooks_app_{page}")).status_code == (
            200 if page in pages else 403
        )
    for access in ("read", "replay", "manage"):
        fields = {"tenant_id": "acme", "permissions": f"webhooks:{access}"}
        client.post(reverse("admin:webhooks_app_endpoint_portal_link"), fields)
    assert ApiKey.objects.count() == len(links)
