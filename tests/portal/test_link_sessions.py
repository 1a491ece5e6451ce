"""Expired links, and links for several accounts in one browser."""

import pytest
from django.test import Client
from django.utils import timezone

from tests.support.api import rows
from webhooks_app.actions.access.portal_links import create_link
from webhooks_app.models import ApiKey, Endpoint

ADD = "/portal/add/"
INPUT = {"url": "https://x.hooks.test/new", "description": "Order sync", "bearer_token": "s3cret"}
SWITCHED = "A link switched this browser to another account. All tabs now use birch."


@pytest.fixture
def client():
    return Client(enforce_csrf_checks=True, headers={"Origin": "http://testserver"})


def open_link(client, tenant="acme"):
    link = create_link(rows.OPERATOR, tenant_id=tenant, permissions=["webhooks:manage"])
    return client.get(f"/portal/enter/{link.token}/", follow=True)


def fill_form(client, path=ADD):
    open_link(client)
    return {**INPUT, "csrfmiddlewaretoken": client.get(path).context["csrf_token"]}


@pytest.mark.slow
@pytest.mark.parametrize("column", ["expires_at", "revoked_at"])
@pytest.mark.parametrize("is_new", [True, False])
def test_new_link_restores_the_input_once(client, column, is_new):
    path = ADD if is_new else f"/portal/{rows.endpoint('acme').public_id}/settings/"
    form = fill_form(client, path)
    ApiKey.objects.update(**{column: timezone.now()})
    expired = client.post(path, form)
    assert expired.status_code == 403
    assert "Your link has expired" in expired.text
    assert "Order sync" in expired.text
    assert "Your link has expired" in client.get("/portal/").text

    restored = open_link(client)
    assert restored.request["PATH_INFO"] == path
    assert restored.context["form"]["description"].value() == "Order sync"
    assert "s3cret" not in expired.text + restored.text
    assert "Order sync" not in client.get(path).text


@pytest.mark.parametrize("choice", [{}, {"retarget_pending": "on"}])
def test_new_link_restores_the_choice_for_pending_deliveries(client, choice):
    path = f"/portal/{rows.endpoint('acme').public_id}/settings/"
    form = {**fill_form(client, path), **choice}
    ApiKey.objects.update(expires_at=timezone.now())
    client.post(path, form)
    assert open_link(client).context["form"]["retarget_pending"].value() is bool(choice)


@pytest.mark.parametrize("page", ["replay", "recover"])
def test_new_link_restores_a_typed_time(client, page):
    path = f"/portal/{rows.endpoint('acme').public_id}/{page}/"
    form = {**fill_form(client), "since": "2026-03-01T09:30"}
    ApiKey.objects.update(expires_at=timezone.now())
    assert client.post(path, form).status_code == 403
    restored = open_link(client)
    assert restored.request["PATH_INFO"] == path
    assert 'value="2026-03-01T09:30' in restored.text


def test_input_is_not_restored_for_another_account(client):
    form = fill_form(client)
    ApiKey.objects.update(expires_at=timezone.now())
    client.post(ADD, form)
    assert open_link(client, "birch").request["PATH_INFO"] == "/portal/"
    assert "Order sync" not in client.get(ADD).text


def test_input_from_another_site_is_neither_shown_nor_restored(client):
    form = {**fill_form(client), "csrfmiddlewaretoken": "0" * 64}
    ApiKey.objects.update(expires_at=timezone.now())
    assert "Order sync" not in client.post(ADD, form, headers={"Origin": "https://other.example"}).text
    assert "Order sync" not in open_link(client).text


def test_input_is_shown_after_the_cookie_has_expired(client):
    form = fill_form(client)
    client.cookies.clear()
    page = client.post(ADD, form).text
    assert "Your link has expired" in page
    assert "Order sync" in page


def test_pages_name_the_account_and_report_a_switch(client):
    assert "Account: acme" in open_link(client).text
    form = fill_form(client)
    assert "switched" not in client.get("/portal/").text
    open_link(client, "birch")
    for page in (client.get("/portal/deliveries/").text, client.post(ADD, form).text):
        assert "Account: birch" in page
        assert SWITCHED in page
    assert "Order sync" in page
    assert not Endpoint.objects.exists()


def test_logged_in_user_sees_that_a_link_was_ignored(visitor):
    page = open_link(visitor("jo@acme"), "birch").text
    assert "Account: acme" in page
    assert "The link is for another account." in page


def test_base_template_with_its_own_markup_shows_notices(client, settings, tmp_path):
    folder = tmp_path / "webhooks_app" / "portal"
    folder.mkdir(parents=True)
    (folder / "theme.html").write_text("theme")
    (folder / "base.html").write_text(
        '{% include "webhooks_app/portal/theme.html" %} {{ lang }} {{ zone }} {{ menu }} '
        "{{ notice_is_warning }} {{ notice }}"
        '{% include "webhooks_app/parts/icons.html" %}{% block main %}{% endblock %}'
    )
    settings.TEMPLATES = [{**settings.TEMPLATES[0], "DIRS": [tmp_path]}]
    open_link(client)
    page = open_link(client, "birch").text
    assert page.startswith(f"theme en UTC webhooks True {SWITCHED}")
    assert "No endpoints yet" in page
