"""A project's own templates keep their language and their markup."""

import re

import pytest
from django.conf.urls.i18n import i18n_patterns
from django.contrib.auth.models import User
from django.http import HttpResponse
from django.urls import path
from django.utils import translation

from tests.support.api import rows
from tests.support.pages import organizations
from tests.support.sources import ROOT

from .browsing import read_forms

pytestmark = pytest.mark.django_db

TEMPLATES = ROOT / "webhooks_app/templates/webhooks_app/portal"
PORTAL = "/fr/current/portal/"
# Templates that a project overrides. The test's own markup replaces the word MARKUP.
OVERRIDES = {
    "layout": ("layout", "MARKUP{{ portal.content }}"),
    "theme": ("theme", "MARKUP"),
    "own base": ("base", "MARKUP{% block main %}{% endblock %}"),
    "copied base": ("base", (TEMPLATES / "base.html").read_text().replace("</nav>", "</nav>MARKUP")),
    "page": ("deliveries", "MARKUP"),
}
TOKEN_INPUT = "<input type='hidden' name='csrfmiddlewaretoken' value='{{ csrf_token }}'>"


@pytest.fixture
def open_page(client, settings, tmp_path):
    """Return a function that opens the portal of a French and Spanish site with an overridden template."""
    account_page = path("account/", lambda request: HttpResponse(), name="account")
    settings.ROOT_URLCONF = tuple(i18n_patterns(account_page, *organizations.urlpatterns[1:]))
    settings.WEBHOOKS = {**settings.WEBHOOKS, **organizations.SETTINGS}
    settings.LANGUAGES = [("fr", "French"), ("es", "Spanish")]
    settings.LANGUAGE_CODE = "es"
    settings.MIDDLEWARE = [*settings.MIDDLEWARE, "django.middleware.locale.LocaleMiddleware"]
    folder = tmp_path / "webhooks_app" / "portal"
    folder.mkdir(parents=True)

    def open_page(override, markup):
        name, source = OVERRIDES[override]
        (folder / f"{name}.html").write_text(source.replace("MARKUP", markup))
        settings.TEMPLATES = [{**settings.TEMPLATES[0], "DIRS": [tmp_path]}]
        client.force_login(User.objects.create(username="jo"))
        client.get("/fr/switch/alpha/")
        return client.get(f"{PORTAL}deliveries/").text

    yield open_page
    translation.deactivate()


@pytest.mark.parametrize("override", OVERRIDES)
def test_template_has_the_sites_language(open_page, override):
    page = open_page(override, '{% load i18n %}<a href="{% url "account" %}">{% translate "Yes" %}</a>')
    assert '<a href="/fr/account/">Oui</a>' in page


@pytest.mark.parametrize("override", ["layout", "theme"])
def test_branding_does_not_mix_languages_in_the_content(open_page, override):
    rows.delivery(rows.endpoint("t-alpha"))
    page = open_page(override, "")
    assert "Search" in page
    assert "Rechercher" not in page


@pytest.mark.parametrize("override", OVERRIDES)
def test_sites_scripts_and_forms_are_unchanged(open_page, override):
    markup = (
        f'<script>$(form).append("{TOKEN_INPUT}")</script>'
        f'<SCRIPT type="module">form.innerHTML += `{TOKEN_INPUT}`</SCRIPT>'
        f"<script>$(\"<form action='/fr/account/'>{TOKEN_INPUT}</form>\")</script>"
        f'<form method="post" action="/fr/account/?next=/">{TOKEN_INPUT}</form>'
    )
    assert markup in re.sub(r"\b\w{64}\b", "{{ csrf_token }}", open_page(override, markup))


def test_quoted_markup_gains_no_quotes(open_page):
    page = open_page("layout", f'<a data-content="<form>{TOKEN_INPUT}</form>">')
    assert re.match(r'<a data-content="<form>[^"]+</form>">', page)


@pytest.mark.parametrize("override", OVERRIDES)
@pytest.mark.parametrize("action", ["", "../add/", f"{PORTAL}add/", f"http://testserver{PORTAL}add/"])
@pytest.mark.slow
def test_form_for_the_portal_is_protected(client, open_page, override, action):
    others = '<script src="/site.js"></script><form action="/fr/account/"></form>'
    markup = f'<form method="post" action="{action}">{TOKEN_INPUT}<button name="own"></button></form>'
    page = open_page(override, others + markup + others)
    [form] = [form for form in read_forms(page, f"{PORTAL}deliveries/") if "own" in form.values]
    client.get("/fr/switch/delta/")
    assert "Nothing was saved" in client.post(form.url, form.values).text
