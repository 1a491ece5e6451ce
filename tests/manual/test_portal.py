"""The examples on the portal and on emails to customers. `tests/browser` runs those that need a browser."""

import re

import polib
import pytest
from django.contrib.auth.signals import user_logged_out
from django.core import mail
from django.template import Context, Template
from django.test import Client, RequestFactory

from tests.portal.layouts import use_documented_site
from tests.support.content_policy import use_nonces
from tests.support.manual import read_examples
from tests.support.pipeline.factories import EndpointFactory, emit_for
from tests.support.pipeline.receiver import reply
from tests.support.sources import ROOT
from webhooks_app import create_endpoint, endpoints
from webhooks_app.core.proofs.standard_keys import SharedKey, is_valid_response
from webhooks_app.models import AuditEntry
from webhooks_app.notifications.incidents import send_owner_emails

pytestmark = pytest.mark.django_db(transaction=True)
HOME = "/webhooks/portal/"


@pytest.fixture(autouse=True)
def _portal(run_example):
    run_example("howto/portal.md", "webhooks_app.portal.urls")
    run_example("howto/portal.md", "def resolve_actor")
    run_example("howto/portal.md", "ACTOR_RESOLVER")


@pytest.fixture
def logged_in(customer):
    client = Client()
    client.force_login(customer)
    return client


@pytest.fixture
def failed_endpoint(customer, receiver, deliver):
    endpoint = EndpointFactory(tenant_id=str(customer.pk))
    receiver.always(endpoint, reply(410))
    emit_for(endpoint)
    deliver()
    return endpoint


def test_customer_sees_only_their_endpoints(logged_in, customer, client):
    EndpointFactory(tenant_id=str(customer.pk), description="Order sync")
    EndpointFactory(tenant_id="another", description="Billing sync")
    assert Template('{% url "webhooks_portal:webhooks" %}').render(Context()) == HOME
    page = logged_in.get(HOME).text
    assert "Order sync" in page
    assert "Billing sync" not in page
    assert re.search(r'href="/account/"[^>]*>[^<]*Back to Acme Pay', page)
    assert client.get(HOME).url.startswith("/accounts/login/")


def test_form_offers_only_the_chosen_options(run_example, logged_in):
    run_example("howto/portal.md", "PORTAL_OPTIONS")
    fields = logged_in.get(f"{HOME}add/").context["form"].fields
    offered = {
        name: [value for value, _ in fields[name].choices if value]
        for name in ("format", "signing", "policy")
    }
    assert offered == {
        "format": ["envelope", "cloudevents"],
        "signing": ["v1", "v2a"],
        "policy": ["standard", "quick"],
    }
    assert "rate_limit" not in fields


def test_copied_catalog_adds_a_language(logged_in, settings, tmp_path):
    catalog = polib.pofile(str(ROOT / "webhooks_app/locale/de/LC_MESSAGES/django.po"))
    catalog.metadata.update({"Language": "fr", "Plural-Forms": "nplurals=2; plural=(n > 1);"})
    catalog.find("en").msgstr = "fr"
    catalog.find("No endpoints yet").msgstr = "Aucun point de terminaison"
    directory = tmp_path / "fr/LC_MESSAGES"
    directory.mkdir(parents=True)
    catalog.save_as_mofile(str(directory / "django.mo"))
    settings.LOCALE_PATHS = [tmp_path]
    settings.LANGUAGE_CODE = "fr"
    page = logged_in.get(HOME).text
    assert 'lang="fr"' in page
    assert "Aucun point de terminaison" in page


def test_site_layout_and_theme_are_used(run_example, logged_in, settings, tmp_path):
    for example in read_examples("howto/portal.md", "django"):
        example.write(tmp_path)
    use_documented_site(settings, tmp_path)
    run_example("howto/portal-layout.md", "unsafe-inline")
    response = logged_in.get(HOME)
    assert "| Shop</title>" in response.text
    assert "No endpoints yet" in response.text
    assert 'href="/static/portal-theme.css"' in response.text
    assert re.search(r"style-src [^;]*'unsafe-inline'", response["Content-Security-Policy"])


def test_layout_can_use_nonces(run_example, logged_in, settings):
    use_nonces(settings)
    run_example("howto/portal-layout.md", "CSP.NONCE")
    response = logged_in.get(HOME)
    nonce = re.search(r'<script [^>]*nonce="(.+?)"', response.text)[1]
    assert f"script-src 'self' 'nonce-{nonce}'" in response["Content-Security-Policy"]
    assert f"style-src 'self' 'nonce-{nonce}'" in response["Content-Security-Policy"]


@pytest.fixture
def _link_view(run_example):
    views = run_example("howto/portal-embed.md", "def portal_link")
    run_example("howto/portal-embed.md", "import portal_link")
    yield
    user_logged_out.disconnect(views.end_portal_sessions)


@pytest.mark.usefixtures("_link_view")
def test_link_opens_the_portal_without_a_login(run_example, logged_in, customer, client):
    run_example("howto/portal-embed.md", "PORTAL_ORIGINS")
    EndpointFactory(tenant_id=str(customer.pk), description="Order sync")
    assert client.post("/portal-link").status_code == 403
    link = logged_in.post("/portal-link").json()["link"]
    assert link.startswith(f"http://testserver{HOME}")
    response = client.get(link, follow=True)
    assert "Order sync" in response.text
    assert "Add endpoint" in response.text
    assert re.search(r"frame-ancestors [^;]*https://app.example.com", response["Content-Security-Policy"])


@pytest.mark.usefixtures("_link_view")
def test_logout_ends_the_links_session(logged_in, customer, client):
    assert client.get(logged_in.post("/portal-link").json()["link"], follow=True).status_code == 200
    assert AuditEntry.objects.filter(actor_kind="user", actor_id=str(customer.pk)).exists()
    Client().logout()
    assert client.get(HOME).status_code == 200
    logged_in.logout()
    assert "Your link has expired" in client.get(HOME).text


@pytest.mark.parametrize("body_format", ["envelope", "raw", "cloudevents", "cloudevents-binary"])
def test_receiver_passes_the_challenge(run_example, receiver, settings, monkeypatch, body_format):
    settings.WEBHOOKS = {**settings.WEBHOOKS, "URL_PROOF": "challenge"}
    endpoint, secret = create_endpoint("https://hooks.example.com/in", ["*"], "acme", format=body_format)
    monkeypatch.setenv("WEBHOOK_SECRET", secret)
    view = run_example("howto/verify-urls.md", "webhook.verify").receive

    def respond(request):
        headers = dict(request.headers)
        response = view(RequestFactory().generic("POST", "/in", request.body, headers=headers))
        return reply(response.status_code, body=response.content)

    endpoints.test(endpoint)
    assert not endpoints.get(endpoint).state.enabled
    receiver.always(endpoint, respond)
    endpoints.test(endpoint)
    assert endpoints.get(endpoint).state.enabled


def test_owner_gets_an_email_with_a_link(run_example, failed_endpoint):
    run_example("howto/owner-emails.md", "get_user_model")
    run_example("howto/owner-emails.md", "OWNER_EMAILS")
    send_owner_emails()
    [message] = mail.outbox
    assert message.to == ["customer@example.com"]
    assert f"https://www.example.com{HOME}{failed_endpoint.public_id}/" in message.body


def test_contact_chooses_the_language_and_link(run_example, failed_endpoint):
    run_example("howto/owner-emails.md", "OwnerContact")
    run_example("howto/owner-emails.md", "OWNER_EMAILS")
    send_owner_emails()
    [message] = mail.outbox
    assert message.to == ["it@example.com"]
    assert "Endpunkt" in message.subject
    assert f"https://app.example.com/webhooks?endpoint={failed_endpoint.public_id}" in message.body


def test_function_responds_to_the_standard_challenge(run_example):
    secret = "whsec_" + "QUJD" * 8
    example = run_example("howto/verify-urls.md", "def respond_to_challenge")
    assert is_valid_response([example.respond_to_challenge("abcd", secret)], "abcd", [SharedKey(b"ABC" * 8)])
